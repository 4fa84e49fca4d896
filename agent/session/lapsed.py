"""Remembers which secret versions were wiped on lease expiry, but never their values.

After a restore from backup, nodes report their versions, so that the cluster does not silently
replace them with older ones. But a restore usually takes so long that leases expire, and their
files are wiped. So a node must also report these wiped (*lapsed*) files.

If the backup lacks such a version, the file stays in the service's assignment with a lease of zero
seconds. It is then never mounted, and the service goes without it instead of getting an older
value. Source: docs/design/internals.md#after-a-restore.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TypeVar

import msgspec
import structlog

from strongroom.cluster.host import durable
from strongroom.cluster.protocol.undecodable import UNDECODABLE
from strongroom.cluster.protocol.wire import FileSpec, Inserted

log = structlog.get_logger(__name__)

LapsedFiles = dict[str, tuple[FileSpec, ...]]
"""The files whose lease has ended, by service id."""
Source = TypeVar("Source", FileSpec, Inserted)


def has_lease(file: FileSpec) -> bool:
    """Return whether `file` has a lease, or is a template that includes a leased secret."""
    return file.wipe_on_lease_loss or any(
        insert.wipe_on_lease_loss for insert in file.template or ()
    )


def as_lapsed(source: Source) -> Source:
    """Return a copy of `source` that is marked as lapsed, by a lease of zero seconds.

    `source` describes a file, or a secret that a template uses. A zero lease is always expired, so
    the file or template is never mounted.
    """
    return msgspec.structs.replace(source, wipe_on_lease_loss=True, lease_s=0.0)


def with_lapsed_inserts(files: Iterable[FileSpec]) -> Iterator[FileSpec]:
    """Yield `files`, marking each template as lapsed if it uses a lapsed secret version.

    The mark is a lease of zero seconds. It is copied from the secret's own file in `files` to the
    template's *insert*, the entry that says which version fills a placeholder.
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
    """Stores the list of files whose lease has expired, so that it survives an agent restart."""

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
        """Write `files` to disk, unless they are unchanged since the last save.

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
