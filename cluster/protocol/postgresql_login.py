"""Splits the value of a secret with a `postgresql` hook into a role suffix and a password.

During a rotation, two versions must be valid at once. But a PostgreSQL role has only one password.
So each version gets its own role. The role's name ends with the first 8 characters of the value.
The rest of the value is the password.
"""

import re
from typing import Final

ROLE_SUFFIX_SIZE: Final = 8
_VALUE: Final = re.compile(rb"([\w-]{%d})([\w-]{16,})\r?\n?" % ROLE_SUFFIX_SIZE)


def split_login(value: bytes) -> tuple[bytes, bytes] | None:
    """Split `value` into a PostgreSQL role name suffix and a password; None if it is malformed."""
    found = _VALUE.fullmatch(value)
    return None if found is None else (found[1], found[2])
