"""The user and the password in a value that was generated for a hook of type `postgresql`.

PostgreSQL has one password for each role, so each version of a secret gets a role of its own. The
first characters of the value are the end of that role's name, and the rest is its password.
"""

import re
from typing import Final

ROLE_SUFFIX_SIZE: Final = 8
_VALUE: Final = re.compile(rb"([\w-]{%d})([\w-]{16,})\r?\n?" % ROLE_SUFFIX_SIZE)


def split_login(value: bytes) -> tuple[bytes, bytes] | None:
    """Return the end of the role's name and the password; None if the value has another shape."""
    found = _VALUE.fullmatch(value)
    return None if found is None else (found[1], found[2])
