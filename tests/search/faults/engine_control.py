"""Forces etcd into states that would take a long time to occur naturally.

Run it as a separate process: `python -m tests.search.faults.engine_control SOCKET ACTION`.

- `fill` activates etcd's NOSPACE alarm, as if the storage quota were exhausted.
- `compact` waits for watches to catch up, prints `compacting`, and compacts etcd's history.
- `holder` prints the id of the manager that runs background jobs.
- `revoke` prints the same id, and revokes that manager's etcd lease.
"""

import asyncio
import sys
from pathlib import Path
from typing import Final

from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.etcd_channel import (
    ALARM,
    CAMPAIGN,
    LEASE_REVOKE,
    RANGE,
    STATUS,
    EtcdChannel,
)
from strongroom.cluster.host.system import Clock, Entropy
from tests.search.faults.duties import DUTY_KEY

TIMEOUT_S = 5.0
SEEN_S: Final = 4.0
"""The delay before etcd is compacted, so that watches receive the old revisions first."""


async def fill(socket: Path) -> None:
    """Activate the NOSPACE alarm of the etcd member at `socket`, as if its database were full."""
    channel = EtcdChannel(socket)
    status = await channel.ask(STATUS, pb.StatusRequest(), timeout_s=TIMEOUT_S)
    request = pb.AlarmRequest(
        action=pb.AlarmRequest.ACTIVATE, memberID=status.header.member_id, alarm=pb.NOSPACE
    )
    await channel.ask(ALARM, request, timeout_s=TIMEOUT_S)
    await channel.close()


async def compact(socket: Path) -> None:
    """Compact etcd's history up to the revision that is current when this function is called.

    The compaction starts after a delay of `SEEN_S`. Just before it starts, `compacting` is printed.
    """
    engine = await EtcdEngine.connect(socket, Clock(), Entropy())
    revision = await engine.barrier()
    await asyncio.sleep(SEEN_S)
    sys.stdout.write("compacting\n")
    sys.stdout.flush()
    await engine.compact(revision)
    await engine.close()


async def holder(socket: Path) -> None:
    """Print the id of the manager that runs background jobs, or nothing if no manager does."""
    await _print_holder(socket, ends=False)


async def revoke(socket: Path) -> None:
    """Print the id of the manager that runs background jobs, and revoke its etcd lease."""
    await _print_holder(socket, ends=True)


async def _print_holder(socket: Path, *, ends: bool) -> None:
    channel = EtcdChannel(socket)
    request = pb.RangeRequest(key=CAMPAIGN + DUTY_KEY)
    reply = await channel.ask(RANGE, request, timeout_s=TIMEOUT_S)
    for held in reply.kvs:
        if ends:
            end = pb.LeaseRevokeRequest(ID=held.lease)
            await channel.ask(LEASE_REVOKE, end, timeout_s=TIMEOUT_S)
        sys.stdout.write(held.value.decode())
    await channel.close()


ACTIONS: Final = {"fill": fill, "compact": compact, "holder": holder, "revoke": revoke}

if __name__ == "__main__":
    _, path, what = sys.argv
    asyncio.run(ACTIONS[what](Path(path)))
