"""Decides which of a manager's scheduled backups are deleted.

`backup_keep` counts backups that are a whole period apart. Others were written early, after a
rotation of keys. If they counted, a few rotations would delete every backup from before them, which
is the one that is needed after a theft.

A backup that an increment in the same directory continues is never deleted.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from strongroom.cluster.backup.reading import read_cover
from strongroom.cluster.protocol.errors import ClusterError


class StoredBackup(NamedTuple):
    """A backup in the directory."""

    at: float
    path: Path
    keys: str
    """The digest of the cluster's keys at that time; empty if release 0.2.0 wrote the file."""


def select_expired(
    newest: StoredBackup, others: Iterable[StoredBackup], keep: int, every_s: float
) -> list[StoredBackup]:
    """Return the backups to delete: those older than the newest `keep` regular backups."""
    expired = []
    counted, last = 1, newest
    for backup in sorted(others, reverse=True):
        if counted >= keep:
            expired.append(backup)
        elif backup.keys == last.keys or abs(last.at - backup.at) >= every_s:
            counted, last = counted + 1, backup
    return expired


def load_bases(directory: Path) -> set[str]:
    """Return the digests of the backups on which a directory's increments depend. Blocking.

    This includes increments that are being written.
    """
    bases = set()
    for path in directory.iterdir():
        with suppress(ClusterError, OSError):  # no backup, or another user's file
            if path.is_file():
                bases.add(read_cover(path).head.base)
    return bases - {""}
