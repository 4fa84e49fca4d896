"""A hook's *description*: the fields of its TOML file, and the files that those fields name.

A description comes from the store (`hook add`) or from the hook directory. Only the latter refers
to files on a manager's disk. Code that interprets a description cannot tell the two apart, because
it asks for a file by the field that names it, and never sees a path.
"""

import tomllib
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from difflib import get_close_matches
from typing import Final

from strongroom.cluster.pki.ca_files import read_authorities
from strongroom.cluster.protocol.errors import HookFailed, InvalidRequest
from strongroom.cluster.protocol.text import decode_text

SUFFIX: Final = ".toml"
CREDENTIALS: Final = ("password_file", "key_file")
"""The fields whose files let anybody who reads them log in as the hook."""
STORED: Final = "(stored)"
"""Stands for a file that is in the store. In a description for `hook add`, it keeps that file."""
HTTPS: Final = "https"


@dataclass(frozen=True, slots=True)
class Description:
    """The settings of a built-in database hook or of an HTTPS endpoint.

    Every method raises HookFailed if a field or a file is invalid.
    """

    name: str
    """How messages refer to the description, such as `db.toml`."""
    fields: Mapping[str, str]
    read: Callable[[str], bytes]
    """Returns the content of the file that a field, such as `ca_file`, names."""
    refusal: str = ""
    """Why the hook must not be called, although its settings may be valid."""

    @property
    def kind(self) -> str:
        """The type of database, such as `postgresql`, or `https`."""
        return self.fields.get("type", HTTPS)

    def check_fields(self, needed: frozenset[str], optional: frozenset[str]) -> None:
        """Check that no field is missing or unknown."""
        missing = sorted(needed - self.fields.keys())
        if missing or self.fields.keys() - needed - optional:
            wrong = f"lacks {missing[0]}" if missing else "has a field that hooks do not know"
            # Not its name, which could be a misplaced password.
            unknown = sorted(self.fields.keys() - needed - optional)
            if not missing and (meant := get_close_matches(unknown[0], optional, 1)):
                wrong += f" (did you mean {meant[0]}?)"
            page = (
                "docs/how-to/hooks.md#rotate-a-database-password"
                if "type" in self.fields
                else "docs/how-to/hooks.md#https-endpoint"
            )
            raise HookFailed(f"{self.name} {wrong}; see {page}")

    def read_password(self) -> str:
        """Return the line in `password_file`."""
        text = self._convert("password_file", decode_text)
        line = text.removesuffix("\n").removesuffix("\r")
        if not line or "\n" in line:
            raise HookFailed("the hook's password_file holds the password alone, on one line")
        return line

    def read_authorities(self) -> str:
        """Return the certificates in `ca_file` as PEM."""
        return self._convert("ca_file", read_authorities)

    def read_client_certificate(self) -> tuple[bytes, bytes]:
        """Return the PEM in `certificate_file` and in `key_file`."""
        chain = self._read_pem("certificate_file", "CERTIFICATE")
        key = self._read_pem("key_file", "PRIVATE KEY")
        if b"ENCRYPTED" in key:
            # OpenSSL would prompt for the passphrase on the terminal, and block.
            raise HookFailed("the hook's key_file is encrypted; a manager has no passphrase for it")
        return chain, key

    def _read_pem(self, field: str, label: str) -> bytes:
        content = self.read(field)
        if f"{label}-----".encode() not in content:
            raise HookFailed(f"the hook's {field} has no {label.lower()}; save one as PEM in UTF-8")
        return content

    def _convert[T](self, field: str, convert: Callable[[bytes, str], T]) -> T:
        try:
            return convert(self.read(field), f"the hook's {field}")
        except InvalidRequest as error:
            raise HookFailed(error.message) from None


def parse_fields(content: bytes, name: str) -> dict[str, str]:
    """Parse the content of the TOML file called `name`. Raises HookFailed."""
    try:
        fields = tomllib.loads(decode_text(content, name))
    except InvalidRequest as error:
        raise HookFailed(error.message) from None
    except tomllib.TOMLDecodeError as error:
        raise HookFailed(f"{name} is not TOML; see its line {error.lineno}") from None
    except ValueError, RecursionError:  # tomllib raises more than its own error
        raise HookFailed(f"{name} is not TOML") from None
    check_lines(fields, name)
    return fields


def check_lines(fields: Mapping[str, object], name: str) -> None:
    """Raise HookFailed unless every field is one line of text."""
    if not all(isinstance(value, str) and value.isprintable() for value in fields.values()):
        raise HookFailed(f"every field of {name} takes a string of one line")


def list_files(fields: Mapping[str, str]) -> dict[str, str]:
    """Return the fields that name a file."""
    return {field: name for field, name in fields.items() if field.endswith("_file") and name}
