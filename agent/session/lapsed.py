"""Remembers which secret versions the agent wiped because their lease expired.

After a restore from backup, each node reports the versions that it has. This stops the cluster from
silently replacing them with older ones. But a restore usually takes so long that leases expire. So
a node must also report the files that it has wiped (*lapsed* files). Their values are never saved.

If the backup lacks such a version, the service goes without the file instead of getting an older
value. The file stays in the service's assignment, marked so that it is never mounted. Source:
docs/design/internals.md#after-a-restore.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec
import structlog

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.protocol.wire import FileSpec, Inserted

log = structlog.get_logger(__name__)

LapsedFiles = dict[str, tuple[FileSpec, ...]]
"""The files whose lease has ended, by service id."""


def as_lapsed[Source: (FileSpec, Inserted)](source: Source) -> Source:
    """Return a copy of `source` with a lease of zero seconds, so that it is never mounted.

    `source` describes either a file or an insert of a template.
    """
    return msgspec.structs.replace(source, wipe_on_lease_loss=True, lease_s=0.0)


def with_lapsed_inserts(files: Iterable[FileSpec]) -> Iterator[FileSpec]:
    """Yield `files`, marking each template as lapsed if a secret in it has lapsed.

    A secret has lapsed if its own file in `files` has a lease of zero seconds. The template's
    insert for that secret then gets the same lease.
    """
    files = tuple(files)
    lapsed = {(file.secret_id, file.version) for file in files if file.lease_s == 0}
    for file in files:
        inserts = file.template and tuple(
            as_lapsed(insert) if (insert.secret_id, insert.version) in lapsed else insert
            for insert in file.template
        )
        yield msgspec.structs.replace(file, template=inserts)


class LapsedList:
    """Stores the list of files whose lease has expired, so that it survives an agent restart.

    The list is in the agent's run directory, so it normally does not survive a reboot.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved: LapsedFiles = {}

    def load(self) -> LapsedFiles:
        """Return the saved files whose lease has expired, by service id."""
        try:
            self._saved = msgspec.json.decode(durable.read(self._path) or b"{}", type=LapsedFiles)
        except UNDECODABLE:
            self._saved = {}
        return self._saved

    def save(self, files: LapsedFiles) -> None:
        """Save `files` in the run directory, unless they are unchanged since the last save.

        A failure is only logged, because it must not stop the wiping or delivery of files.
        """
        if files == self._saved:
            return
        try:
            durable.replace(self._path, msgspec.json.encode(files), flush=False)
        except OSError as error:
            log.warning("lease.lapsed_not_saved", reason=str(error.strerror))
        else:
            self._saved = files
