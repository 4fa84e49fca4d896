"""Estimates the disk space that a storage engine needs to run, or to receive a copied store.

A restore or migration refuses to start without enough space, because a full disk stops the engine
and possibly every other program that uses the disk. The estimates assume the worst mix of large
values, small records and audit records.
"""

from pathlib import Path
from typing import Final, NamedTuple

from strongroom.cluster.engine.interface import Engine, list_entries
from strongroom.cluster.host.disk_space import MIB, describe_shortage, free_bytes
from strongroom.cluster.protocol.errors import Conflict

ROOM_BYTES: Final = 64 * MIB
"""The free disk space below which any write to the store may fail.

etcd extends its write-ahead log by this many bytes at a time.
"""


class _Need(NamedTuple):
    factor: float
    """How many bytes of disk space the storage engine uses per byte of encrypted records."""
    fixed_bytes: int


_NEEDS: Final = {
    # Indexes, partly filled pages, and the write-ahead log.
    "sqlite": _Need(2.0, 8 * MIB),
    # The records are in the database and in the log, whose files of 64 MB are allocated ahead.
    "etcd": _Need(3.0, 160 * MIB),
}


def is_nearly_full(directory: Path) -> bool:
    """Return whether `directory` has less than `ROOM_BYTES` of free space. This call blocks."""
    try:
        return free_bytes(directory) < ROOM_BYTES
    except OSError:
        return False


def estimate_engine_bytes(engine: str, content_bytes: int) -> int:
    """Estimate the disk space that `engine` needs to store `content_bytes` of encrypted records.

    An unknown engine name is treated as SQLite.
    """
    need = _NEEDS.get(engine, _NEEDS["sqlite"])
    return int(need.factor * content_bytes) + need.fixed_bytes


async def measure_content(engine: Engine) -> int:
    """Return the total bytes of all keys and values in `engine`. Its file may be much larger."""
    size = 0
    async for entry in list_entries(engine, b""):
        size += len(entry.key) + len(entry.value)
    return size


def require_free_space(what: str, needed_bytes: int, directory: Path) -> None:
    """Raise Conflict if `directory` has less than `needed_bytes` of free space.

    `what` names the operation in the error message. This call blocks.
    """
    if free_bytes(directory) < needed_bytes:
        shortage = describe_shortage(what, needed_bytes, directory)
        raise Conflict(f"{shortage}; nothing was changed: free disk space first")
