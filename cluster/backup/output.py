"""Writes a backup to a new file, and reports the space needed if the backup does not fit.

A backup is streamed while it is created, so its size is unknown until the stream ends. If the disk
fills up, the partial file is deleted at once. The remaining bytes are still counted, so that the
error message can state the full size.
"""

import os
from pathlib import Path

from strongroom.cluster.host.disk_space import describe_shortage, free_bytes, is_disk_full
from strongroom.cluster.host.durable import PART, NewFile
from strongroom.cluster.protocol.errors import Conflict


class BackupOutput:
    """Writes a backup file, using blocking I/O.

    Call `write` for each chunk, then `finish`. Always call `close`, even after an error.
    """

    def __init__(self, path: Path, data_dir: Path | None = None, left_bytes: int = 0) -> None:
        """Create the temporary file for a backup at `path`.

        A backup must not fill the disk that holds the store. So if `path` is on the same disk as
        the manager's `data_dir`, at least `left_bytes` must remain free.

        Raises FileExistsError if the same backup is already being written, and OSError for other
        failures.
        """
        self.part = path.with_name(path.name + PART)
        self._size = 0
        is_beside = data_dir is not None and data_dir.stat().st_dev == path.parent.stat().st_dev
        self._left_bytes = left_bytes if is_beside else 0
        self._file: NewFile | None = None
        try:
            self._file = NewFile(path)
        except OSError as error:
            self._discard_if_full(error)

    def write(self, content: bytes | memoryview) -> None:
        """Append `content` to the backup file.

        A full disk raises no error here; `flush` reports it later. Other failures raise OSError.
        """
        self._size += len(content)
        if self._left_bytes and free_bytes(self.part.parent) < self._left_bytes + len(content):
            self.close()
        try:
            if self._file is not None:
                self._file.content.write(content)
        except OSError as error:
            self._discard_if_full(error)

    def flush(self) -> None:
        """Flush the backup's temporary file to disk.

        Raises Conflict if the backup did not fit on the disk, and OSError for other failures.
        """
        try:
            if self._file is not None:
                self._file.flush()
                return
        except OSError as error:
            self._discard_if_full(error)
        shortage = describe_shortage("the backup", self._size + self._left_bytes, self.part.parent)
        if self._left_bytes:
            shortage += " (this includes a reserve for the store, which is on the same disk)"
        raise Conflict(f"{shortage}; free space, or put backups on another disk")

    def give_to_owner_of(self, other: Path) -> None:
        """If running as root, give the file the owner and group of `other`. Raises OSError."""
        if self._file is not None and os.geteuid() == 0:
            owner = other.stat()
            os.fchown(self._file.content.fileno(), owner.st_uid, owner.st_gid)

    def finish(self) -> None:
        """Flush the file and rename it to its final name. Raises the errors of `flush`."""
        self.flush()
        if self._file is not None:
            self._file.finish()

    def close(self) -> None:
        """Close the backup file, and delete it unless `finish` has succeeded."""
        if self._file is not None:
            self._file.close()
            self._file = None

    def _discard_if_full(self, error: OSError) -> None:
        if not is_disk_full(error):
            raise error
        self.close()
