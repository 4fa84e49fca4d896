"""Reads a hook's configuration file, `NAME.toml`, and the files that it refers to.

The code calls the TOML file the hook's *description*. All of these files must be writable only by
root or the manager's user. Files with a key or a password must also be unreadable to other users.
Relative paths are resolved against the directory of the TOML file.
"""

import stat
import tomllib
from pathlib import Path
from typing import Final

from strongroom.cluster.hook.program import check_owned
from strongroom.cluster.pki.ca_files import CA_FILE_BYTES, read_authorities
from strongroom.cluster.protocol.errors import HookFailed, InvalidRequest
from strongroom.cluster.protocol.text import decode_text, refuse_nul_bytes

_FILE_BYTES: Final = 64 * 1024
_OTHERS: Final = stat.S_IRGRP | stat.S_IROTH | stat.S_IXGRP | stat.S_IXOTH


def read_fields(description: Path) -> dict[str, str]:
    """Parse a hook's TOML configuration file. Raises HookFailed if it is invalid or unsafe."""
    try:
        content = tomllib.loads(read_text(description, description.name))
    except ValueError, RecursionError:  # tomllib raises more than its own error
        raise HookFailed(f"{description.name} is not TOML") from None
    if not all(isinstance(value, str) and value.isprintable() for value in content.values()):
        raise HookFailed(f"every field of {description.name} takes a string of one line")
    return content


def check_fields(
    description: Path, fields: dict[str, str], needed: frozenset[str], optional: frozenset[str]
) -> None:
    """Raise HookFailed if a hook's TOML file has missing or unknown fields.

    `description` is the file's path. `needed` and `optional` list the valid field names.
    """
    missing, unknown = sorted(needed - fields.keys()), fields.keys() - needed - optional
    if missing or unknown:
        wrong = f"lacks {missing[0]}" if missing else "has a field that hooks do not know"
        page = (
            "docs/how-to/hooks.md#rotate-a-database-password"
            if "type" in fields
            else "docs/how-to/hooks.md#https-endpoint"
        )
        raise HookFailed(f"{description.name} {wrong}; see {page}")


def read_file(path: Path, what: str, *, private: bool = False, limit: int = _FILE_BYTES) -> bytes:
    """Return the content of a file that a hook needs, such as a key.

    The file must not exceed `limit` bytes. Only root and the manager's user may have write access.
    With `private`, that also applies to read access. A violation raises HookFailed, with `what` as
    the file's name in the message.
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


def read_text(path: Path, what: str, *, private: bool = False) -> str:
    """Return the text of a file that `read_file` accepts. Raises HookFailed."""
    try:
        return decode_text(read_file(path, what, private=private), path.name)
    except InvalidRequest as error:
        raise HookFailed(error.message) from None


def read_ca_file(path: Path) -> str:
    """Return the certificates in a hook's ca_file as PEM. Raises HookFailed."""
    what = "the hook's ca_file"
    try:
        return read_authorities(read_file(path, what, limit=CA_FILE_BYTES), what)
    except InvalidRequest as error:
        raise HookFailed(error.message) from None


def read_pem(path: Path, what: str, *, private: bool = False) -> bytes:
    """Return a PEM file that `read_file` accepts, as bytes for OpenSSL. Raises HookFailed."""
    content = read_file(path, what, private=private)
    try:
        refuse_nul_bytes(content, path.name)
    except InvalidRequest as error:
        raise HookFailed(error.message) from None
    return content


def read_key(path: Path) -> bytes:
    """Return the content of a hook's key_file. Raises HookFailed."""
    key = read_pem(path, "the hook's key_file", private=True)
    if b"ENCRYPTED" in key:
        # OpenSSL would prompt for the passphrase on the terminal, and block.
        raise HookFailed("the hook's key_file is encrypted; a manager has no passphrase for it")
    return key
