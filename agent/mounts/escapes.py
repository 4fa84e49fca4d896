"""Escapes secret values for templates in formats such as JSON, YAML and shell.

Parsing the result must give back exactly the original value. A value is refused if the format
cannot represent it, or if common parsers would disagree about it.
"""

import json
import re
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import quote_from_bytes

from strongroom.cluster.protocol.templates import Escape

_NOT_PLAIN = re.compile(r'[^ -~]|["\\]')
_READ_DIFFERENTLY: Final = frozenset("\0\"'\\;#%$")
"""Characters that some INI parsers treat as a quote, comment, escape or variable."""
_INVALID_FOR_SYSTEMD: Final = re.compile(
    r"[\0\ufeff\ufdd0-\ufdef{}]".format(
        "".join(rf"\U{plane:04x}fffe\U{plane:04x}ffff" for plane in range(17))
    )
)
_DOTENV_ESCAPES: Final = str.maketrans({"\\": r"\\", '"': r"\"", "\n": r"\n", "\r": r"\r"})
_SPECIAL_IN_PROPERTIES: Final = re.compile(r"[^!-~]|[\\=:#!]")
_INVALID_IN_XML: Final = re.compile(r"[\0-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")
_SPECIAL_IN_XML: Final = re.compile(r"""[^ -~]|[&<>"'\]]""")


class Unwritable(Exception):  # noqa: N818  # ends in the reason
    """A secret's value cannot be written in the format that a template requires.

    The message has no subject, for example "is not UTF-8 text". The caller puts "secret NAME" in
    front of it.
    """


def _escape_shell(value: bytes) -> bytes:
    if b"\0" in value:
        raise Unwritable("contains a NUL byte, which a shell cannot hold")
    return b"'" + value.replace(b"'", b"'\\''") + b"'"


def _escape_json(value: bytes) -> bytes:
    return json.dumps(_decode_text(value, "JSON")).encode()


def _escape_yaml(value: bytes) -> bytes:
    return _quote_as_ascii(_decode_text(value, "YAML"))


def _escape_toml(value: bytes) -> bytes:
    return _quote_as_ascii(_decode_text(value, "TOML"))


def _quote_as_ascii(text: str) -> bytes:
    plain = _NOT_PLAIN.sub(lambda found: f"\\U{ord(found[0]):08x}", text)
    return f'"{plain}"'.encode()


def _escape_url(value: bytes) -> bytes:
    return quote_from_bytes(value, safe="").encode()


def _escape_ini(value: bytes) -> bytes:
    text = _decode_text(value, "an ini file")
    if text != text.strip() or len(text.splitlines()) > 1:
        raise Unwritable("has a line break, or blanks at an end, which an ini file cannot hold")
    if _READ_DIFFERENTLY.intersection(text):
        raise Unwritable(
            "has one of the characters \"'\\;#%$, which programs read differently in ini files; "
            "rotate it to a value without them"
        )
    return value


def _escape_pgpass(value: bytes) -> bytes:
    if not {0, 10, 13}.isdisjoint(value):
        raise Unwritable("has a line break or a NUL byte, which a .pgpass file cannot hold")
    return value.replace(b"\\", b"\\\\").replace(b":", b"\\:")


def _escape_systemd(value: bytes) -> bytes:
    """Quote `value` for a systemd `EnvironmentFile=`. Source: systemd.exec(5)."""
    text = _decode_text(value, "systemd")
    if _INVALID_FOR_SYSTEMD.search(text):
        raise Unwritable(
            "has a NUL byte, a byte-order mark or a Unicode noncharacter, which systemd does not "
            "accept in an environment file"
        )
    return b'"' + re.sub(rb'["\\`$]', rb"\\\g<0>", value) + b'"'


def _escape_dotenv(value: bytes) -> bytes:
    """Quote `value` for a .env file, so that Docker Compose and python-dotenv parse it alike.

    Raises Unwritable for these values:

    - A value that is not UTF-8 text, or contains a NUL byte.
    - A value that contains `${...}`, which python-dotenv always expands.
    - A value that ends in a backslash, which python-dotenv can take for an escaped quote.
    - A value that contains `$`, but does not fit in single quotes. In double quotes, Compose needs
      an escape for `$` that python-dotenv lacks.

    Three things do not fit in single quotes: a carriage return, two backslashes in a row, and a
    backslash before a single quote.
    """
    text = _decode_text(value, "a .env file")
    if "\0" in text:
        raise Unwritable("contains a NUL byte, which an environment variable cannot hold")
    fits_single_quotes = not any(text_part in text for text_part in ("\\\\", "\\'", "\r"))
    has_dollar = "$" in text
    has_variable = "}" in text.partition("${")[2]
    if text.endswith("\\") or has_variable or (has_dollar and not fits_single_quotes):
        raise Unwritable(
            "has ${...}, a last backslash, or $ together with \\\\, \\' or CR, which programs read "
            "differently in .env files; rotate it to a value without them"
        )
    if has_dollar or (fits_single_quotes and "'" not in text):
        return b"'" + value.replace(b"'", b"\\'") + b"'"
    return f'"{text.translate(_DOTENV_ESCAPES)}"'.encode()


def _escape_properties(value: bytes) -> bytes:
    """Escape `value` for a Java properties file.

    The result is pure ASCII, because Java may read the file as either Latin-1 or UTF-8.
    """

    def escape_character(found: re.Match[str]) -> str:
        if " " <= found[0] <= "~":
            return "\\" + found[0]
        units = found[0].encode("utf-16-be").hex(" ", 2).split()
        return "".join(f"\\u{unit}" for unit in units)

    text = _decode_text(value, "a properties file")
    return _SPECIAL_IN_PROPERTIES.sub(escape_character, text).encode()


def _escape_xml(value: bytes) -> bytes:
    """Escape `value` as ASCII for XML text or attributes. Source: XML 1.0 §2.2, §3.3.3."""
    text = _decode_text(value, "XML")
    if _INVALID_IN_XML.search(text):
        raise Unwritable("has a control character or a Unicode noncharacter, which XML cannot hold")
    return _SPECIAL_IN_XML.sub(lambda found: f"&#{ord(found[0])};", text).encode()


def _decode_text(value: bytes, where: str) -> str:
    try:
        return value.decode()
    except UnicodeDecodeError:
        # Without the error's context, which contains the value.
        reason = f"is not UTF-8 text, which {where} needs"
    raise Unwritable(reason)


ESCAPES: Final[Mapping[Escape, Callable[[bytes], bytes]]] = {
    Escape.NONE: bytes,
    Escape.SHELL: _escape_shell,
    Escape.JSON: _escape_json,
    Escape.YAML: _escape_yaml,
    Escape.URL: _escape_url,
    Escape.INI: _escape_ini,
    Escape.PGPASS: _escape_pgpass,
    Escape.SYSTEMD: _escape_systemd,
    Escape.DOTENV: _escape_dotenv,
    Escape.PROPERTIES: _escape_properties,
    Escape.XML: _escape_xml,
    Escape.TOML: _escape_toml,
}
