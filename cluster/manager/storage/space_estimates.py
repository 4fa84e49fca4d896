"""How much disk space an engine needs: to go on writing, and while a store is copied into it.

A restore and a migration refuse to begin with less: an engine that finds its disk full stops, and
so may everything else on that disk. The figures are for the worst mix of large values, small
records and audit records.
"""

from pathlib import Path
from typing import Final, NamedTuple

from strongroom.cluster.engine.interface import Engine, list_entries
from strongroom.cluster.host.disk_space import MIB, describe_shortage, free_bytes
from strongroom.cluster.protocol.errors import Conflict

ROOM_BYTES: Final = 64 * MIB
"""With less free disk space, any write may fail: etcd extends its log by this much at a time."""


class _Need(NamedTuple):
    factor: float
    """The disk space needed for each byte of sealed records."""
    fixed_bytes: int


_NEEDS: Final = {
    # Indexes, partly filled pages, and the write-ahead log.
    "sqlite": _Need(2.0, 8 * MIB),
    # The records are in the database and in the log, whose files of 64 MB are allocated ahead.
    "etcd": _Need(3.0, 160 * MIB),
}


def is_nearly_full(directory: Path) -> bool:
    """Return whether a running engine may lack space in a directory. Blocking."""
    try:
        return free_bytes(directory) < ROOM_BYTES
    except OSError:
        return False


def estimate_engine_bytes(engine: str, content_bytes: int) -> int:
    """Return the space for sealed records of this size; for an unknown engine, that of SQLite."""
    need = _NEEDS.get(engine, _NEEDS["sqlite"])
    return int(need.factor * content_bytes) + need.fixed_bytes


async def measure_content(engine: Engine) -> int:
    """Return the size of all that an engine stores now; its file may be much larger."""
    size = 0
    async for entry in list_entries(engine, b""):
        size += len(entry.key) + len(entry.value)
    return size


def require_free_space(what: str, needed_bytes: int, directory: Path) -> None:
    """Raise Conflict if a directory has less free space than `what` needs. Blocking."""
    if free_bytes(directory) < needed_bytes:
        shortage = describe_shortage(what, needed_bytes, directory)
        raise Conflict(f"{shortage}; nothing was changed: free disk space first")
