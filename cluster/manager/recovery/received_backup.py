"""Stores an uploaded backup during a restore, and checks that there is enough disk space.

The backup is saved in the manager's data directory as `restoring.backup`. Its increments get the
suffixes `.1`, `.2` and so on. Its audit exports are extracted to `restoring.audit/`.

These files are deleted when the restore ends, or at the next startup after a crash. If the restore
succeeded, the audit exports are moved to `audit/` instead. A restore has succeeded once its seal
file exists.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count, takewhile
from pathlib import Path

from strongroom.cluster.backup.audit_exports import write_pieces
from strongroom.cluster.backup.keys import OpeningKey
from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.config import Config
from strongroom.cluster.host.disk_space import describe_shortage, free_bytes, is_disk_full
from strongroom.cluster.host.durable import flush_directory
from strongroom.cluster.manager.recovery.engine_change import explain_lost_engine
from strongroom.cluster.manager.storage.new_cluster import DataDirectory
from strongroom.cluster.manager.storage.space_estimates import estimate_engine_bytes
from strongroom.cluster.protocol.errors import ClusterError, Conflict, StorageFull, Unavailable


@dataclass(frozen=True, slots=True)
class RestoreSize:
    """The sizes from which the disk space for a restore is estimated."""

    engine: str
    file_bytes: int
    """The total size of the full backup and its increments."""
    export_bytes: int = 0
    """The number of bytes that audit log exports take up in the backup files."""

    @property
    def needed_bytes(self) -> int:
        """The disk space needed for the backup files, extracted audit exports and new store."""
        content_bytes = max(0, self.file_bytes - self.export_bytes)
        engine_bytes = estimate_engine_bytes(self.engine, content_bytes)
        return self.file_bytes + self.export_bytes + engine_bytes


@dataclass(frozen=True, slots=True)
class ReceivedBackup:
    """The backup files that a client uploads for a restore.

    The files arrive in chunks, because the admin socket limits the size of a request. The methods
    block, so call them in a thread.
    """

    config: Config

    def path(self, number: int) -> Path:
        """Return the path of uploaded file `number` (0: the full backup; 1 and up: increments)."""
        return self.config.data_dir / f"restoring.backup{f'.{number}' if number else ''}"

    @property
    def _exports(self) -> Path:
        return self.config.data_dir / "restoring.audit"

    def add(self, at: int, content: bytes, number: int = 0, size: RestoreSize | None = None) -> int:
        """Append an uploaded chunk to a backup file, and return the file's new size.

        `number` is 0 for the full backup, and 1 or more for an increment. `at` is the chunk's
        offset. `size` is the announced size of the whole upload. A new upload discards the previous
        upload.

        Raises Conflict if `at` is not the end of the file. Raises StorageFull if the disk lacks
        space, and Unavailable for other disk errors.
        """
        if not (number or at):
            self.remove()
            if size is not None and free_bytes(self.config.data_dir) < size.needed_bytes:
                raise self._refuse(size)
        flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_APPEND
        with self._explain_failure(size):
            descriptor = os.open(self.path(number), flags | (0 if at else os.O_TRUNC), 0o600)
            with os.fdopen(descriptor, "ab") as file:
                if file.tell() != at:
                    raise Conflict("another restore sends a backup to this manager; try again")
                file.write(content)
                return file.tell()

    def open(self, key: OpeningKey) -> OpenBackup:
        """Open the uploaded backup with `key`.

        Raises Conflict if no backup was uploaded. Errors from `OpenBackup.open` propagate.
        """
        paths = list(takewhile(Path.exists, map(self.path, count())))
        if not paths:
            raise Conflict("no backup was sent to this manager; run `strongroom backup restore`")
        return OpenBackup.open(paths[0], key, *paths[1:])

    def unpack(self, backup: OpenBackup, engine: str) -> RestoreSize:
        """Check that the restore fits on the disk, and extract the audit exports from `backup`.

        Returns the estimated size of the restore, which depends on the storage engine.

        The room needed depends on `engine`, the name of the storage engine. Returns the sizes on
        which the estimate was based.

        Raises StorageFull if space is insufficient, Unavailable for other disk errors, and
        IntegrityError if a backup file was modified.
        """
        file_bytes = sum(path.stat().st_size for path in backup.paths)
        size = RestoreSize(engine, file_bytes, sum(c.head.export_bytes for c in backup.covers))
        if free_bytes(self.config.data_dir) + file_bytes < size.needed_bytes:
            raise self._refuse(size)
        with self._explain_failure(size):
            write_pieces(self._exports, backup.export_pieces())
        return size

    def explain(self, error: ClusterError | OSError, size: RestoreSize | None) -> ClusterError:
        """Delete the files of a failed restore, and convert `error` into the error to report.

        A lack of disk space is always reported as StorageFull, although each storage engine fails
        differently when the disk fills up.
        """
        self.remove()
        directory = DataDirectory(self.config)
        if not directory.has_seal_file:
            directory.remove_unfounded()  # an engine that did not start leaves files too
        is_short = size is not None and free_bytes(self.config.data_dir) < size.needed_bytes
        if is_short or is_disk_full(error) or isinstance(error, StorageFull):
            return self._refuse(size)
        if isinstance(error, OSError):
            return Unavailable(
                f"{self.config.data_dir} cannot be used ({error.strerror}); nothing was restored"
            )
        return explain_lost_engine(error)

    def remove(self) -> None:
        """Delete the uploaded backup files.

        The extracted audit log exports are moved to `audit/` if the restore completed, and are
        deleted otherwise.
        """
        for path in self.config.data_dir.glob(f"{self.path(0).name}*"):
            path.unlink(missing_ok=True)
        if not self._exports.exists():
            return
        if self.config.seal_file.exists():
            audit = self.config.data_dir / "audit"
            audit.mkdir(mode=0o700, exist_ok=True)
            for path in self._exports.iterdir():
                path.rename(audit / path.name)
            flush_directory(audit)
        shutil.rmtree(self._exports)

    @contextmanager
    def _explain_failure(self, size: RestoreSize | None) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise self.explain(error, size) from None

    def _refuse(self, size: RestoreSize | None) -> StorageFull:
        """Delete the uploaded backup files, and return an error that reports too little disk space.

        The files are deleted first, so that the message states the space available for the next
        attempt.
        """
        self.remove()
        directory = self.config.data_dir
        if size is None:
            shortage = f"the backup does not fit into {directory}"
        else:
            shortage = describe_shortage(
                f"the restore onto {size.engine}", size.needed_bytes, directory
            )
            if free_bytes(directory) >= size.needed_bytes:
                shortage += ", but the disk or the engine's quota was full during the restore"
        return StorageFull(
            f"{shortage}; nothing was restored: free space, then run the same command again"
        )
