"""Splits a secret value that was generated for a `postgresql` hook into role and password.

PostgreSQL has one password for each role, so each version of a secret gets its own role. The first
8 characters of the value are the suffix of the role's name. The remaining characters are the role's
password.
"""

import re
from typing import Final

ROLE_SUFFIX_SIZE: Final = 8
_VALUE: Final = re.compile(rb"([\w-]{%d})([\w-]{16,})\r?\n?" % ROLE_SUFFIX_SIZE)


def split_login(value: bytes) -> tuple[bytes, bytes] | None:
    """Split `value` into a PostgreSQL role name suffix and a password; None if it is malformed."""
    found = _VALUE.fullmatch(value)
    return None if found is None else (found[1], found[2])
