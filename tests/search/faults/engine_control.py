"""Forces etcd into states that would take long to occur naturally.

It runs as a separate process: `python -m tests.search.faults.engine_control SOCKET ACTION`.

- `fill` raises the alarm for an exhausted quota.
- `compact` prints a line, and compacts the history that the watchers have had time to see.
- `holder` prints the id of the manager that holds the duties.
- `revoke` prints that id too, and revokes the manager's lease.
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

PATIENCE_S = 5.0
SEEN_S: Final = 4.0
"""The delay before a compaction, so that the watches see each revision before it is gone."""


async def fill(socket: Path) -> None:
    """Raise the member's alarm for a database that is full."""
    channel = EtcdChannel(socket)
    status = await channel.ask(STATUS, pb.StatusRequest(), timeout_s=PATIENCE_S)
    request = pb.AlarmRequest(
        action=pb.AlarmRequest.ACTIVATE, memberID=status.header.member_id, alarm=pb.NOSPACE
    )
    await channel.ask(ALARM, request, timeout_s=PATIENCE_S)
    await channel.close()


async def compact(socket: Path) -> None:
    """Compact up to the current revision after a delay, and print a line just before starting."""
    engine = await EtcdEngine.connect(socket, Clock(), Entropy())
    revision = await engine.barrier()
    await asyncio.sleep(SEEN_S)
    sys.stdout.write("compacting\n")
    sys.stdout.flush()
    await engine.compact(revision)
    await engine.close()


async def holder(socket: Path) -> None:
    """Print who holds the duties; nothing while nobody does."""
    await _print_holder(socket, ends=False)


async def revoke(socket: Path) -> None:
    """Print the id of the manager that holds the duties, and revoke its lease."""
    await _print_holder(socket, ends=True)


async def _print_holder(socket: Path, *, ends: bool) -> None:
    channel = EtcdChannel(socket)
    request = pb.RangeRequest(key=CAMPAIGN + DUTY_KEY)
    reply = await channel.ask(RANGE, request, timeout_s=PATIENCE_S)
    for held in reply.kvs:
        if ends:
            end = pb.LeaseRevokeRequest(ID=held.lease)
            await channel.ask(LEASE_REVOKE, end, timeout_s=PATIENCE_S)
        sys.stdout.write(held.value.decode())
    await channel.close()


ACTIONS: Final = {"fill": fill, "compact": compact, "holder": holder, "revoke": revoke}

if __name__ == "__main__":
    _, path, what = sys.argv
    asyncio.run(ACTIONS[what](Path(path)))
