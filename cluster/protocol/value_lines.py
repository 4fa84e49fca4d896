r"""Says which value a line of text stands for. Pure.

`echo` and editors end a line with a line break, and some editors begin a file with a byte-order
mark. Nobody sees these bytes, but a database refuses a password that has them. So one line of
printable text is the same value with and without them, and the same as at a prompt.

    >>> line_of(SecretBytes(b"\xef\xbb\xbfpw\r\n")).reveal()
    b'pw'

Several lines and binary data, such as a PEM file or a random key, need every byte and stay whole.
"""

import codecs
import re
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes

Dropped = Literal["bom", "cr", "lf"]
"""A byte-order mark before a line, or a carriage return or line feed after it."""

# Not `str.isprintable`, which changes with Python's version of Unicode: stored digests depend on
# this. A lone CR is what `$(cat FILE)` leaves of a CRLF.
_LINE: Final = re.compile("(\ufeff*+)([^\x00-\x08\x0a-\x1f\x7f-\x9f]*+)(\r?)(\n?)")


class Meant(NamedTuple):
    """The value that a user's input stands for, and what was dropped from the input."""

    value: SecretBytes
    dropped: list[Dropped]


def interpret(given: SecretBytes, *, raw: bool, is_key: bool) -> Meant:
    """Return the value to store for a user's input; with `raw`, that is every byte of it.

    Raises InvalidRequest as `check_meaning` does.
    """
    if raw:
        return Meant(given, [])
    check_meaning(given, "the value", is_key=is_key)
    dropped = dropped_from(given)
    return Meant(line_of(given) if dropped else given, dropped)


def line_of(value: SecretBytes) -> SecretBytes:
    """Return a copy of `value`; one line of text loses its byte-order mark and final line break.

    A line of text is UTF-8 without control characters other than tabs.
    """
    line = _match(value)
    return SecretBytes(line[2].encode() if line else value.reveal())


def dropped_from(value: SecretBytes) -> list[Dropped]:
    """Return what `line_of` leaves out of `value`, in order."""
    line = _match(value)
    if line is None:
        return []
    parts: dict[Dropped, str] = {"bom": line[1], "cr": line[3], "lf": line[4]}
    return [name for name, characters in parts.items() for _ in characters]


def as_given(line: SecretBytes, dropped: Sequence[Dropped]) -> SecretBytes:
    """Return the value whose `line_of` is `line`, and whose `dropped_from` is `dropped`."""
    end = b"\r" * ("cr" in dropped) + b"\n" * ("lf" in dropped)
    return SecretBytes(codecs.BOM_UTF8 * dropped.count("bom") + line.reveal() + end)


def describe(dropped: Sequence[Dropped]) -> str:
    """Return a result of `dropped_from` in words, such as "the final line break"."""
    words = ("the byte-order mark" if name == "bom" else "the final line break" for name in dropped)
    return " and ".join(dict.fromkeys(words))


def describe_result(dropped: Sequence[Dropped], *, is_retained: bool = False) -> str:
    """Return a sentence about what was `dropped`, unless the secret's value has it already."""
    if is_retained:
        return (
            f"the secret has this value with {describe(dropped)}, so nothing was dropped; to "
            "change that, give only the line's text, as `printf %s` does"
        )
    return f"dropped {describe(dropped)}; to store every byte, add --raw"


def is_blank(value: SecretBytes) -> bool:
    """Return whether `value` has nothing but white space and byte-order marks."""
    return not value.reveal().replace(codecs.BOM_UTF8, b"").strip()


def check_meaning(value: SecretBytes, what: str, *, is_key: bool) -> None:
    """Raise InvalidRequest if `line_of(value)` may not be what the user means.

    `what` names the value in the message. `is_key` says that its secret is labelled
    `read-once=key`: data may be encrypted with the line, or with all of its bytes.
    """
    if is_blank(value):
        raise InvalidRequest(
            f"{what} is blank, as when `echo` prints an unset variable; check what should provide "
            "it, or add --raw to store white space"
        )
    if value.reveal().startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        raise InvalidRequest(
            f"{what} begins with the byte-order mark of UTF-16; if it is text, save it as UTF-8; "
            "to store its bytes as they are, add --raw"
        )
    text = value.reveal().removeprefix(codecs.BOM_UTF8).strip()
    if _match(value) is None and _match(SecretBytes(text)) is not None:
        raise InvalidRequest(
            f"{what} is one line of text with blank lines around it; remove them, or add --raw to "
            "store them too"
        )
    if _match(value) is None and _may_be_8_bit_line(value.reveal()):
        raise InvalidRequest(
            f"{what} ends with a line break, and is not UTF-8; if it is text, save it as UTF-8; to "
            "store its bytes as they are, add --raw"
        )
    if is_key and (dropped := dropped_from(value)):
        raise InvalidRequest(
            f"{what} is for a secret labelled read-once=key, and {describe(dropped)} may be part "
            "of the key; to store every byte, add --raw; otherwise give only the line's text, as "
            "`printf %s` does"
        )


def _may_be_8_bit_line(content: bytes) -> bool:
    """Return whether `content` looks like a line of text, as random bytes almost never do.

    One in 256 random keys ends with a line feed, so that alone counts only after mostly ASCII.
    """
    line = re.fullmatch(rb"([\t -~\x80-\xff]++)((?:\r?\n)++)", content)
    if line is None:
        return False
    return line[2] != b"\n" or 3 * sum(byte > 0x7F for byte in line[1]) <= len(line[1])  # noqa: PLR2004


def _match(value: SecretBytes) -> re.Match[str] | None:
    try:
        return _LINE.fullmatch(value.reveal().decode())
    except UnicodeDecodeError:
        return None
