"""Lists the backups in a directory, and finds incremental backups whose base is missing.

Reads only the beginning and the end of each file.
"""

from dataclasses import dataclass
from pathlib import Path

from strongroom.cluster.backup.file import MAGIC, Head
from strongroom.cluster.backup.reading import digest_of, read_cover
from strongroom.cluster.host.durable import PART
from strongroom.cluster.protocol.errors import ClusterError


@dataclass(slots=True)
class ListedBackup:
    """A backup file that was found in a directory, with any problem that makes it unusable."""

    path: Path
    size: int
    head: Head | None = None
    """The backup's header, or None if it cannot be read."""
    base: ListedBackup | None = None
    """The base of this incremental backup, if that file is in the same directory."""
    problem: str = ""


def list_backups(directory: Path) -> list[ListedBackup]:
    """Return the backups in a directory, in any order. Raises OSError."""
    found: list[ListedBackup] = []
    by_digest: dict[str, ListedBackup] = {}
    for path in filter(_is_backup, directory.iterdir()):
        listed = ListedBackup(path, path.stat().st_size)
        found.append(listed)
        try:
            listed.head = read_cover(path).head
            by_digest[digest_of(path)] = listed
        except ClusterError as error:
            listed.problem = error.message
        except PermissionError:
            listed.problem = "you may not read it"
        if path.suffix == PART:
            listed.problem = "it is incomplete; delete it unless it is being written"
    for listed in found:
        if listed.head is not None:
            listed.base = by_digest.get(listed.head.base)
    for listed in found:
        listed.problem = listed.problem or _find_break(listed, len(found))
    return found


def _is_backup(path: Path) -> bool:
    if not path.is_file():
        return False
    try:
        with path.open("rb") as file:
            return file.read(len(MAGIC)) == MAGIC
    except PermissionError:
        return path.suffix == ".backup"


def _find_break(increment: ListedBackup, files: int) -> str:
    """Return an error message if an increment needs an earlier backup that is missing.

    Returns "" otherwise. `files` is the number of backups in the directory. It limits the search,
    because forged files could form a cycle.
    """
    first = increment
    for _ in range(files):  # forged files could form a circle
        first = first.base or first
    if first.head is None or not first.head.base:
        return ""
    if first is increment:
        return "the backup that this increment continues is not here"
    return f"it builds on {first.path.name}, and the backup that this continues is not here"
