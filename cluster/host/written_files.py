"""Reads configuration files, tokens and key files that people have edited or pasted.

Copying a token through mail or a terminal can add line breaks and typographic punctuation. This
module repairs such damage in tokens and keys. It never alters the value of a secret.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from io import BufferedReader
from pathlib import Path
from typing import Final

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.text import decode_text

SETTINGS_LIMIT: Final = 64 * 1024
"""The maximum size of a configuration file in bytes. Larger TOML can take minutes to parse."""
CREDENTIAL_LIMIT: Final = 4096
"""The maximum size in bytes of a file with a credential, such as a join token or unlock key."""

_DASHES: Final = re.compile("[\u2010-\u2015\u2212\ufe58\ufe63\uff0d]")
_NOISE: Final = re.compile("[\\s\"'`\u00ab\u00ad\u00bb\u2018-\u201f\u200b-\u200f\u2060\ufeff]+")
_WHOLE: Final = r"SR(UNLK|RECV)-1-(-?\w){56}|SRTKN-1-\w{52}-\w{26}-\w{52}"


def read_settings_file(file: Path) -> str:
    """Return the text of a configuration file.

    Raises InvalidRequest, with the file's name, if the file is unreadable, too large or not text.
    """
    try:
        with file.open("rb") as opened:
            content = opened.read(SETTINGS_LIMIT + 1)
    except OSError as error:
        raise InvalidRequest(f"{file} cannot be read: {error.strerror}") from None
    if len(content) > SETTINGS_LIMIT:
        raise InvalidRequest(f"{file} is larger than {SETTINGS_LIMIT // 1024} KiB")
    return decode_text(content, file)


def read_credential_file(file: str, what: str) -> SecretBytes:
    """Read a credential from `file`. `what` names its type in errors, such as "join token"."""
    # Once it could be read, `file` is known to be a path, and not the credential itself.
    return credential(read_secret_file(file, CREDENTIAL_LIMIT, what), what, source=file)


def read_secret_file(file: str, limit: int, what: str) -> SecretBytes:
    """Read a file that holds a secret, stopping just past `limit` bytes.

    A result longer than `limit` shows the caller that the file is too large. `what` describes the
    content in error messages, such as "join token".
    """
    with open_secret_file(file, what) as opened:
        return SecretBytes(opened.read(limit + 1))


@contextmanager
def open_secret_file(file: str, what: str) -> Iterator[BufferedReader]:
    """Open a file that contains a secret. Raises InvalidRequest if it cannot be read.

    Error messages never include `file`, because the user may have typed the secret itself instead
    of a file name.
    """
    try:
        with Path(file).open("rb") as opened:
            yield opened
    except (OSError, ValueError) as error:
        reason = error.strerror if isinstance(error, OSError) else None
        raise InvalidRequest(
            f"the file with the {what} cannot be read ({(reason or 'not a path').lower()}); "
            f"name a file, and never give the {what} as an argument"
        ) from None


def is_whole_credential(line: str) -> bool:
    """Return whether `line` has the form and length of an unlock key, recovery key or token."""
    return bool(re.fullmatch(_WHOLE, _DASHES.sub("-", _NOISE.sub("", line)), re.IGNORECASE))


def credential(
    content: SecretBytes, what: str, if_empty: str = "check the file or the pipe", source: str = ""
) -> SecretBytes:
    """Clean up a pasted token or key, and return it. The original `content` is wiped.

    Whitespace and quotes are removed, and typographic dashes become hyphens.

    Raises InvalidRequest if the input is empty, is not text or exceeds `CREDENTIAL_LIMIT`. `what`
    names the input in that error, such as "join token", and `source` is its file, if it has one.
    `if_empty` is the advice to give for empty input.
    """
    if len(content) > CREDENTIAL_LIMIT:
        raise InvalidRequest(f"the input is too long for a {what}; check the file or the pipe")
    try:
        text = _NOISE.sub("", decode_text(content.reveal(), source or f"the {what}"))
    except InvalidRequest as error:
        # This may be the only copy of a key, on a medium that cannot be written.
        raise InvalidRequest(
            f"{error.message}, or, if it is UTF-16, pipe it in through `iconv -f UTF-16 -t UTF-8`"
        ) from None
    finally:
        content.wipe()
    if not text:
        raise InvalidRequest(f"the input contains no {what}; {if_empty}")
    return SecretBytes(_DASHES.sub("-", text).encode())
