"""`strongroom backup export`: writes a backup's secret values to a pipe or a tmpfs directory.

The command works offline, and needs only a key that decrypts the backup. Values are never written
to a terminal or a disk, and the destination is checked before the key is read. The `export_format`
module defines the output.
"""

import os
import stat
import sys
from argparse import Namespace
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

import msgspec

from strongroom.cluster.backup.keys import OpeningKey
from strongroom.cluster.backup.reading import OpenBackup
from strongroom.cluster.cli.backups.backup_input import backup_files, check_standard_input
from strongroom.cluster.client.output import ExitCode, complain, waiting_for, warn
from strongroom.cluster.features.backup_export import export_format
from strongroom.cluster.features.backup_export.reading import SecretExport
from strongroom.cluster.host.memory import is_tmpfs
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.errors import AlreadyExists, InvalidRequest, StorageFull
from strongroom.cluster.protocol.ids import check_name
from strongroom.cluster.protocol.plurals import counted

_EXAMPLE: Final = "--output /dev/shm/exported"
_DIRECTORY_FLAGS: Final = os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC
_FILE_FLAGS: Final = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC


def export_secrets(args: Namespace, read_key: Callable[[], OpeningKey | None]) -> int:
    """Run `backup export`, and return its exit code.

    `read_key` returns the unlock key or recovery key that decrypts the backup.
    """
    to_pipe = args.output == "-"
    if args.raw and not (to_pipe and len(args.secret) == 1):
        wrong = "--raw writes one value to a pipe; name one --secret, and leave out --output"
        return complain(wrong, ExitCode.USAGE)
    if args.version is not None and len(args.secret) != 1:
        return complain("--version belongs to one secret; name one --secret", ExitCode.USAGE)
    names = [check_name(name) for name in args.secret]
    check_standard_input(*args.files, args.unlock_key_file, args.recovery_key_file)
    with ExitStack() as stack:
        if to_pipe:
            _require_pipe()
        directory = None if to_pipe else stack.enter_context(_private_directory(Path(args.output)))
        key = read_key()
        if key is None:
            raise InvalidRequest("pass --unlock-key-file or --recovery-key-file")
        paths = stack.enter_context(backup_files(args.files))
        with waiting_for("the backup to be read"):
            backup = OpenBackup.open(paths[0], key, *paths[1:])
            export = SecretExport.choose(backup, names, args.version)
        secrets = (
            export_format.ExportedSecret(
                secret.name,
                secret.labels,
                value.reveal(),
                secret.confined_to,
                secret.generator,
                secret.length,
            )
            for secret, value in export.read_values()
        )
        if directory is not None:
            _write_files(directory, secrets)
        else:
            _write_pipe(
                [secret.value for secret in secrets]
                if args.raw
                else export_format.encode_batches(secrets)
            )
    count = len(export.chosen)
    where = "" if to_pipe else f" to {args.output}; delete that directory when you are done"
    as_of = iso_time(export.backup.cover.head.at)
    warn(f"exported {counted(count, 'secret')} as of {as_of}{where}")
    return ExitCode.DONE


def _require_pipe() -> None:
    """Raise InvalidRequest unless standard output is a pipe or a socket.

    Sockets are accepted because ssh and ksh use them in place of pipes.
    """
    try:
        mode = os.fstat(sys.stdout.fileno()).st_mode
    except OSError, ValueError, AttributeError:  # it is closed
        mode = 0
    if not (stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)):
        raise InvalidRequest(
            "values are never written to a terminal or a file; pipe them to a program, such as "
            f"`| strongroom secret import -`, or name a directory on a tmpfs, such as {_EXAMPLE}"
        )


def _write_pipe(chunks: Iterable[bytes]) -> None:
    for chunk in chunks:
        sys.stdout.buffer.write(chunk)
    sys.stdout.buffer.flush()


@contextmanager
def _private_directory(path: Path) -> Iterator[int]:
    """Yield a file descriptor for `path`, which must be a new or empty directory on a tmpfs.

    The directory gets mode 0700, and is emptied if the `with` block raises. The checks use the file
    descriptor, so that nobody can swap the directory after them.
    """
    is_new = not os.path.lexists(path)
    if not is_tmpfs(path.parent if is_new else path):
        raise _not_on_tmpfs(path)
    if is_new:
        path.mkdir(mode=0o700)
    if not path.is_dir():
        raise AlreadyExists(f"{path} is not a directory; name a new directory")
    with ExitStack() as stack:
        descriptor = os.open(path, _DIRECTORY_FLAGS)
        stack.callback(os.close, descriptor)
        if not is_tmpfs(Path(f"/proc/self/fd/{descriptor}")):
            raise _not_on_tmpfs(path)
        found = os.fstat(descriptor)
        is_shared = found.st_uid != os.geteuid() or found.st_mode & stat.S_ISVTX
        if is_shared or os.listdir(descriptor):  # noqa: PTH208  # by descriptor
            raise AlreadyExists(
                f"{path} is not an empty directory of your own; name a new one, such as "
                f"{path / 'exported'}"
            )
        os.fchmod(descriptor, 0o700)
        try:
            yield descriptor
        except BaseException:
            for name in os.listdir(descriptor):  # noqa: PTH208  # by descriptor
                os.unlink(name, dir_fd=descriptor)
            if is_new:
                with suppress(OSError):
                    path.rmdir()
            raise


def _not_on_tmpfs(path: Path) -> InvalidRequest:
    return InvalidRequest(
        f"{path} is not on a tmpfs, or its parent directory is missing; values are never written "
        f"to a disk; use a directory in memory, such as {_EXAMPLE}"
    )


def _write_files(directory: int, secrets: Iterable[export_format.ExportedSecret]) -> None:
    """Write one file for each secret, and an index file, into `directory`.

    The index is created first, but completed last. So an interrupted export leaves an incomplete
    index, which `secret import` refuses.
    """

    def write_values() -> Iterator[export_format.ExportedSecret]:
        for secret in secrets:
            _write_file(directory, check_name(secret.name), (secret.value,))
            yield msgspec.structs.replace(secret, value=b"")

    _write_file(directory, export_format.INDEX, export_format.encode_batches(write_values()))


def _write_file(directory: int, name: str, chunks: Iterable[bytes]) -> None:
    try:
        with os.fdopen(os.open(name, _FILE_FLAGS, 0o600, dir_fd=directory), "wb") as file:
            os.fchmod(file.fileno(), 0o600)  # whatever the umask is
            file.writelines(chunks)
    except OSError as error:
        raise StorageFull(
            f"the values cannot be written ({error.strerror}); nothing was exported; use a larger "
            "tmpfs or a pipe, or choose fewer secrets with --secret"
        ) from None
