"""The version of a member's data is read from them, and a member starts only on one that fits."""

import asyncio
import io
import os
import shutil
import signal
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.cluster.engine.etcd_data import (
    DATABASE,
    StoredCluster,
    load_stored_cluster,
    read_stored_cluster,
)
from strongroom.cluster.engine.etcd_member import EtcdMember, check_version
from strongroom.cluster.engine.etcd_version import Minor, parse_version
from strongroom.cluster.engine.interface import Put
from strongroom.cluster.protocol.errors import Unavailable
from tests.harness.servers.etcd_cluster import RunningMember, binary_params, etcd_cluster
from tests.harness.servers.etcd_versions import etcd_reporting, hash_files, need_etcd_of
from tests.search.fuzz.etcd_database import PAGE_BYTES, database
from tests.servers.engine.conformance import commit, present


async def wait_for_version(member: RunningMember, minor: Minor) -> None:
    async with asyncio.timeout(60):
        while load_stored_cluster(member.member.settings.data_dir).version != minor:  # noqa: ASYNC110  # etcd writes it
            await asyncio.sleep(0.05)


@pytest.mark.parametrize("program", binary_params())
async def test_version_and_members_are_read_whatever_is_stored(
    tmp_path: Path, program: Path
) -> None:
    async with etcd_cluster(tmp_path, program=program) as (member,):
        for number in range(20):
            await commit(member.engine, Put(b"k%d" % number, b"clusterVersion3.9.0" * 1000))
        await member.member.stop()
    assert load_stored_cluster(member.member.settings.data_dir) == StoredCluster(
        parse_version(await check_version(program))[:2], member.initial
    )


def test_the_last_complete_transaction_counts() -> None:
    content = bytearray(database())
    assert read_stored_cluster(io.BytesIO(content)) == StoredCluster((3, 5), {"m1": "c4n4ry77:1"})
    content[PAGE_BYTES + 40] ^= 1
    assert read_stored_cluster(io.BytesIO(content)).version == (3, 4)


@pytest.mark.parametrize(
    "content",
    [b"", bytes(16_384), database()[:700], database(members_root=7), database(1 << 60)],
    ids=["empty", "zeros", "truncated", "loop", "beyond the end"],
)
def test_damaged_data_are_left_to_etcd(tmp_path: Path, content: bytes) -> None:
    (tmp_path / DATABASE).parent.mkdir(parents=True)
    (tmp_path / DATABASE).write_bytes(content)
    assert load_stored_cluster(tmp_path) == StoredCluster()


async def test_a_program_that_was_replaced_is_checked_before_the_restart(tmp_path: Path) -> None:
    """A package upgrade replaces the file while the manager runs; then etcd crashes."""
    program = tmp_path / "etcd"
    program.symlink_to(need_etcd_of("3.4"))
    async with etcd_cluster(tmp_path, program=program) as (member,):
        settings = member.member.settings
        await commit(member.engine, Put(b"k", b"v"))
        await wait_for_version(member, (3, 4))
        etcd_reporting("3.6.14", tmp_path / "new").replace(program)
        member.freeze()
        before = hash_files(settings.data_dir)
        assert member.member.pid is not None
        os.kill(member.member.pid, signal.SIGKILL)
        async with asyncio.timeout(60):
            while not member.member.keeps_failing:  # noqa: ASYNC110  # a property
                await asyncio.sleep(0.05)
        assert "3.5 must not be skipped" in settings.log_path.read_text()
        assert hash_files(settings.data_dir) == before
        program.unlink()
        program.symlink_to(need_etcd_of("3.5"))
        assert (await present(member.engine, b"k")).value == b"v"


async def test_a_member_that_missed_the_upgrade_asks_the_others(tmp_path: Path) -> None:
    """Its data are from before the cluster's version rose; a new member has no data at all."""
    old, new = need_etcd_of("3.4"), need_etcd_of("3.5")
    async with etcd_cluster(tmp_path, size=2, program=old) as members:
        late, settings = members[0], members[0].member.settings
        await wait_for_version(late, (3, 4))
        await late.kill()
        earlier = Path(shutil.copytree(settings.data_dir, tmp_path / "earlier"))
        for member in members:
            await member.member.stop()
            member.member = EtcdMember(replace(member.member.settings, program=new))
            await member.member.start(member.initial, "existing")
        await wait_for_version(members[1], (3, 5))
        await late.kill()
        for data_dir in (earlier, tmp_path / "none"):
            before = hash_files(data_dir)
            late.member = EtcdMember(replace(settings, data_dir=data_dir))
            with pytest.raises(Unavailable, match=r"install etcd 3\.5 on this manager"):
                await late.member.start(late.initial, "existing")
            assert hash_files(data_dir) == before
