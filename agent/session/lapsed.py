"""Remembers which versions the node had in files whose lease has ended; never their values.

A restore usually takes longer than a lease. If the node did not report these versions, the restored
store would send the backup's older value unannounced. A lapsed file that a manager says to retain
stays in its assignment with a lease of zero: it is never mounted, and its service stays incomplete.
Source: docs/design/internals.md#after-a-restore.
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
    """Return whether a file has a lease, either its own or that of an inserted secret."""
    return file.wipe_on_lease_loss or any(
        insert.wipe_on_lease_loss for insert in file.template or ()
    )


def as_lapsed(source: Source) -> Source:
    """Return a copy of a file or insert with a lease of zero, so that it is never mounted."""
    return msgspec.structs.replace(source, wipe_on_lease_loss=True, lease_s=0.0)


def with_lapsed_inserts(files: Iterable[FileSpec]) -> Iterator[FileSpec]:
    """Yield the files, marking each template's inserts as lapsed if their source file is."""
    files = tuple(files)
    lapsed = {(file.secret_id, file.version) for file in files if file.lease_s == 0}
    for file in files:
        inserts = file.template and tuple(
            as_lapsed(insert) if (insert.secret_id, insert.version) in lapsed else insert
            for insert in file.template
        )
        yield msgspec.structs.replace(file, template=inserts)


class LapsedList:
    """Saves the list of files whose lease has ended, for the agent's next process."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved: LapsedFiles = {}

    def load(self) -> LapsedFiles:
        """Return what an earlier process saved."""
        try:
            self._saved = msgspec.json.decode(durable.read(self._path) or b"{}", type=LapsedFiles)
        except UNDECODABLE:
            self._saved = {}
        return self._saved

    def save(self, files: LapsedFiles) -> None:
        """Save the list if it has changed. A failure must not stop wipes or deliveries."""
        if files == self._saved:
            return
        try:
            durable.replace(self._path, msgspec.json.encode(files), flush=False)
        except OSError as error:
            log.warning("lease.lapsed_not_saved", reason=str(error.strerror))
        else:
            self._saved = files
