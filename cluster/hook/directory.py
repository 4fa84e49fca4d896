"""Finds hooks in the hook directory, and checks that only trusted users can change them.

A hook called NAME is either an executable file `NAME` or a description `NAME.toml`, never both.

Anybody who can replace a hook can run code as the manager's user, and so become an admin. Only that
user and root are trusted. The owner and permissions are checked for the hook, the files that it
names, and all its parent directories. Files with a key or a password must also be unreadable to
other users. Reference: docs/how-to/hooks.md#write-a-hook.
"""

import codecs
import os
import stat
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from strongroom.cluster.hook.description import (
    CREDENTIALS,
    SUFFIX,
    Description,
    list_files,
    parse_fields,
)
from strongroom.cluster.hook.program import check_directory, check_owned
from strongroom.cluster.pki.ca_files import CA_FILE_BYTES
from strongroom.cluster.protocol.errors import HookFailed, InvalidName
from strongroom.cluster.protocol.ids import check_name

_PASSWORD: Final = ".password"  # noqa: S105  # a file's suffix
_NAMED_FILES: Final = (".crt", ".key", ".pem", _PASSWORD)
"""The suffixes of certificate, key and password files in the hook directory.

A file with such a suffix is not listed as a hook unless it is executable.
"""
_FIRST_LINE_BYTES: Final = 256
_FILE_BYTES: Final = 64 * 1024
_OTHERS: Final = stat.S_IRGRP | stat.S_IROTH | stat.S_IXGRP | stat.S_IXOTH


def find_hook(directory: Path, name: str) -> Path | Description | None:
    """Return the path of the program `name`, or the description of that name, or else None.

    Raises HookFailed if the hook is not installed safely.
    """
    program, description = directory / name, directory / f"{name}{SUFFIX}"
    present = [path for path in (program, description) if os.path.lexists(path)]
    if not present:
        return None
    if len(present) > 1:
        raise HookFailed(f"hook {name!r} exists as a program and as a description; remove one")
    if not directory.is_absolute():
        raise HookFailed("hook_directory takes an absolute path")
    check_directory(directory, "the hook directory")
    _check_file(present[0], name, executable=present[0] == program)
    return program if present[0] == program else load_description(description)


def load_description(path: Path) -> Description:
    """Read a description, whose relative paths start at its own directory. Raises HookFailed."""
    fields = parse_fields(_read_file(path, path.name), path.name)
    return Description(path.name, fields, partial(_read_named_file, path.parent, fields))


def list_names(directory: Path) -> set[str]:
    """Return the names of the hooks in `directory`. Raises HookFailed if it cannot be read."""
    entries = _list_entries(directory)
    named = {
        file
        for description in _load_descriptions(directory, entries)
        for file in list_files(description.fields).values()
    }
    return {
        entry.removesuffix(SUFFIX)
        for entry in entries
        if entry not in named and not _is_named_file(directory / entry)
    }


def list_credential_files(directory: Path) -> dict[str, str]:
    """Map each file with a database hook's password or key to the name of its description.

    The name is "" for a file `*.password` that no description names: it may be left from a hook
    that has moved into the store. Raises HookFailed if `directory` cannot be read.
    """
    entries = _list_entries(directory)
    found = {directory / entry: "" for entry in entries if entry.endswith(_PASSWORD)}
    for description in _load_descriptions(directory, entries):
        files = list_files(description.fields) if "type" in description.fields else {}
        found |= {directory / files[key]: description.name for key in CREDENTIALS if key in files}
    return {str(path): name for path, name in sorted(found.items()) if os.path.isfile(path)}  # noqa: PTH113  # False if forbidden


def check_hook_name(name: str) -> None:
    """Raise HookFailed unless a hook can be called `name`."""
    try:
        check_name(name)
    except InvalidName:
        raise HookFailed("a hook is named by its file's name, without a path") from None
    if name.endswith(SUFFIX):
        raise HookFailed(f"a hook is named without {SUFFIX}")


def _list_entries(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)  # noqa: PTH208  # names, not paths
    except FileNotFoundError:
        return []  # stored hooks need no directory
    except OSError as error:
        raise HookFailed(f"the hook directory cannot be read: {error.strerror}") from None


def _load_descriptions(directory: Path, entries: list[str]) -> list[Description]:
    """Return the descriptions among `entries` that can be read."""
    descriptions = []
    for entry in entries:
        if entry.endswith(SUFFIX):
            with suppress(HookFailed):
                descriptions.append(load_description(directory / entry))
    return descriptions


def _read_named_file(directory: Path, fields: dict[str, str], field: str) -> bytes:
    limit = CA_FILE_BYTES if field == "ca_file" else _FILE_BYTES
    path, what = directory / fields[field], f"the hook's {field}"
    return _read_file(path, what, private=field in CREDENTIALS, limit=limit)


def _read_file(path: Path, what: str, *, private: bool = False, limit: int = _FILE_BYTES) -> bytes:
    """Return the content of a file that only root and the manager's user can write.

    With `private`, only they may read it too. `what` names the file in messages.
    """
    found = check_owned(path, what)
    if private and found.st_mode & _OTHERS:
        raise HookFailed(f"{what} is readable by others; run `chmod 0600` on it")
    if found.st_size > limit:
        raise HookFailed(f"{what} is too large; the limit is {limit // 1024} KiB")
    try:
        return path.read_bytes()
    except OSError as error:
        raise HookFailed(f"{what} cannot be read: {error.strerror}") from None


def _is_named_file(path: Path) -> bool:
    return path.name.endswith(_NAMED_FILES) and not os.access(path, os.X_OK)


def _check_file(path: Path, name: str, *, executable: bool) -> None:
    found = check_owned(path, f"hook {name!r}")
    if executable and not found.st_mode & stat.S_IXUSR:
        raise HookFailed(f"hook {name!r} is not executable; run `chmod 0755` on it")
    if executable:
        _check_first_line(path, name)


def _check_first_line(path: Path, name: str) -> None:
    """Raise HookFailed if a script cannot run because it was saved in a Windows format.

    A byte-order mark or a CRLF in the `#!` line stops the kernel from finding the interpreter.
    """
    first = b""
    with suppress(OSError), path.open("rb") as program:  # a program need not be readable
        first = program.readline(_FIRST_LINE_BYTES)
    if first.startswith(codecs.BOM_UTF8):
        raise HookFailed(
            f"hook {name!r} begins with a byte-order mark, so its interpreter is not found; run "
            "`sed -i '1s/^\\xEF\\xBB\\xBF//'` on it"
        )
    if first.startswith(b"#!") and first.endswith(b"\r\n"):
        raise HookFailed(
            f"the lines of hook {name!r} end as on Windows, so its interpreter is not found; run "
            "`sed -i 's/\\r$//'` on it"
        )
