"""Watches every manager's etcd member with the product's own watch code, and logs the changes.

It runs as a separate process: `python -m tests.search.faults.watcher OUTPUT SEALED NAME=SOCKET ...`

Each line of OUTPUT is `[time, name, segment, revision, [[key, digest], ...]]`. A watch that falls
behind can miss revisions that etcd has compacted. `segment` increases after each such gap.

SEALED gets the encrypted values, one line per revision: `[time, revision, [[key, base64 or null],
...]]`.

The logs cover the store's records and the election of the manager that runs background jobs. They
leave out other bookkeeping, such as request ids.
"""

import asyncio
import base64
import hashlib
import json
import sys
import time
from pathlib import Path
from typing import Final, TextIO

from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX
from strongroom.cluster.engine.etcd_channel import EtcdChannel
from strongroom.cluster.engine.etcd_watch import watch
from strongroom.cluster.engine.interface import REQUEST_ID_SIZE, Change, WatchBatch
from strongroom.cluster.manager.membership.admission import MEMBERSHIP_DUTY
from strongroom.cluster.protocol.errors import ClusterError, Compacted

OTHER_CAMPAIGNS: Final = (ALIVE_PREFIX.encode(), MEMBERSHIP_DUTY.encode())


class SealedLog:
    """A log of the changes in etcd, with their encrypted values and one line per revision."""

    def __init__(self, output: TextIO) -> None:
        self._output = output
        self._seen: set[int] = set()

    def append_batch(self, batch: WatchBatch) -> None:
        """Append one revision's changes to the log, unless that revision is already logged."""
        if batch.revision in self._seen:
            return
        self._seen.add(batch.revision)
        changes = [[change.entry.key.hex(), _encode_value(change)] for change in batch.changes]
        self._output.write(json.dumps([time.monotonic(), batch.revision, changes]) + "\n")
        self._output.flush()


async def follow(name: str, socket: Path, output: TextIO, sealed: SealedLog) -> None:
    """Watch the etcd member at `socket` forever, and log each revision's changes.

    `output` gets the digests of the values, labelled with the manager's `name`. `sealed` gets the
    encrypted values themselves.
    """
    channel = EtcdChannel(socket)
    segment, revision = 0, 1
    while True:
        try:
            async for whole in watch(channel, b"", revision):
                revision = max(revision, whole.revision + 1)
                batch = WatchBatch(whole.revision, tuple(filter(_is_relevant, whole.changes)))
                if not batch.changes:
                    continue
                changes = [[change.entry.key.hex(), _digest(change)] for change in batch.changes]
                line = [time.monotonic(), name, segment, batch.revision, changes]
                output.write(json.dumps(line) + "\n")
                output.flush()
                sealed.append_batch(batch)
        except Compacted as error:
            segment, revision = segment + 1, error.revision + 1
        except ClusterError:
            await asyncio.sleep(0.5)


def _is_relevant(change: Change) -> bool:
    """Return whether `change` affects a store record, an audit record, or a manager's election."""
    key = change.entry.key
    return len(key) != REQUEST_ID_SIZE and not key.startswith(OTHER_CAMPAIGNS)


def _digest(change: Change) -> str:
    return "" if change.deleted else hashlib.sha256(change.entry.value).hexdigest()[:16]


def _encode_value(change: Change) -> str | None:
    return None if change.deleted else base64.b64encode(change.entry.value).decode()


async def _main(output: Path, sealed: Path, sockets: list[str]) -> None:
    with output.open("w") as lines, sealed.open("w") as values:
        once = SealedLog(values)
        async with asyncio.TaskGroup() as group:
            for word in sockets:
                name, _, socket = word.partition("=")
                group.create_task(follow(name, Path(socket), lines, once))


if __name__ == "__main__":
    asyncio.run(_main(Path(sys.argv[1]), Path(sys.argv[2]), sys.argv[3:]))
