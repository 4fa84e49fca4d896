"""Decides which of a manager's scheduled backups are deleted.

A key rotation triggers an extra backup, which does not count towards the limit `backup_keep`.
Otherwise a few key rotations would push out all older backups. Recovery from a theft needs such an
older backup.

A backup is never deleted while an increment in the same directory depends on it.
"""

from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from strongroom.cluster.backup.reading import read_cover
from strongroom.cluster.protocol.errors import ClusterError


class StoredBackup(NamedTuple):
    """A backup file in the directory for scheduled backups."""

    at: float
    path: Path
    keys: str
    """A digest of the cryptographic keys that the cluster had when the backup was made.

    If two backups have different digests, a key was changed between them. The digest is empty if
    release 0.2.0 wrote the backup.
    """


def select_expired(
    newest: StoredBackup, others: Iterable[StoredBackup], keep: int, every_s: float
) -> list[StoredBackup]:
    """Return the backups in `others` that are old enough to be deleted.

    `keep` is the number of periodic backups to retain, including `newest`. Extra backups after a
    key change do not count. They are recognised by being closer together than the schedule's
    interval, `every_s`.
    """
    expired = []
    counted, last = 1, newest
    for backup in sorted(others, reverse=True):
        if counted >= keep:
            expired.append(backup)
        elif backup.keys == last.keys or abs(last.at - backup.at) >= every_s:
            counted, last = counted + 1, backup
    return expired


def load_bases(directory: Path) -> set[str]:
    """Return the digest of each *base*: a backup that an increment in `directory` builds on.

    Increments that are still being written count too. This function uses blocking I/O.
    """
    bases = set()
    for path in directory.iterdir():
        with suppress(ClusterError, OSError):  # no backup, or another user's file
            if path.is_file():
                bases.add(read_cover(path).head.base)
    return bases - {""}
