"""When etcd's write-ahead log fails, the acknowledged writes survive, and no other writes do."""

from pathlib import Path

import pytest

from tests.harness.host.mounts import require_mounting, run_in_private_mounts
from tests.harness.servers.etcd_cluster import require_etcd

MEMBER = """
import asyncio, os, sys
from pathlib import Path

from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.interface import Committed, Put
from strongroom.cluster.host.system import Clock, Entropy
from tests.search.faults.log_disk import LogDisk
from tests.harness.servers.etcd_cluster import (
    PeerCa, find_free_address, build_member_settings, require_etcd, start_member, wait_until_serving
)

base = Path(sys.argv[1])
address = find_free_address()
settings = build_member_settings(base, PeerCa(), require_etcd(), "m1", address)
log = LogDisk(settings.data_dir / "member" / "wal", base / "log.img")

async def start_etcd():
    member = await start_member(settings, {"m1": address})
    await wait_until_serving(member.engine)
    return member

async def write(engine, key):
    outcome = await engine.transact(os.urandom(16), (), [Put(key, b"v")])
    return isinstance(outcome, Committed)

async def main():
    await (await start_etcd()).end()
    log.move_out()
    member = await start_etcd()
    assert await write(member.engine, b"before"), "it writes onto the device"
    broken = member.member.pid
    log.disk.cut_power()
    hasty = EtcdEngine.connect(settings.socket_path, Clock(), Entropy(), give_up_s=2)
    assert not await write(await hasty, b"after"), "a write that is in no log is acknowledged"
    assert member.member.pid != broken, "the engine goes on without its log"
    await member.end()
    log.move_back()
    member = await start_etcd()
    found = [(await member.engine.read(key)) is not None for key in (b"before", b"after")]
    await member.end()
    assert found == [True, False], found

asyncio.run(main())
"""


@pytest.mark.needs_root
def test_etcd_exits_on_wal_failure_and_restarts_with_only_acknowledged_writes(tmp_path: Path):
    require_etcd()
    require_mounting()
    done = run_in_private_mounts(MEMBER, str(tmp_path))
    assert done.returncode == 0, done.stderr[-3000:]
