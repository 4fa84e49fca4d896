"""Parses and validates the range of uids and gids that services may run as.

Managers assign ids from the cluster's range. A node may restrict that range, but cannot extend it.
This module does no I/O.
"""

import re
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.protocol.errors import InvalidRequest

LOWEST: Final = 1_000
"""The lowest uid or gid for a service. Lower ids are for system accounts in hosts and images."""
HIGHEST: Final = 2**31 - 1
FIRST: Final = 20_000
LAST: Final = 59_999
NOBODY: Final = 65_534
"""The uid and gid of the account `nobody`, which was the default for services in release 0.1.0."""

_UNCHANGED: Final = (-1, 2**32 - 1)
"""The signed and unsigned forms of the id -1, which means "no change" to the kernel.

See chown(2) and setresuid(2).
"""

_RANGE = re.compile(r"([0-9]{1,10})-([0-9]{1,10})")


@dataclass(frozen=True, slots=True)
class IdRange:
    """A range of uids and gids for services, from `first` to `last` inclusive."""

    first: int = FIRST
    last: int = LAST

    def __post_init__(self) -> None:
        if not LOWEST <= self.first <= self.last <= HIGHEST:
            raise InvalidRequest(
                "the range of ids is not valid; use FIRST-LAST, such as 20000-59999, with ids "
                f"from {LOWEST} to {HIGHEST}"
            )

    def __contains__(self, number: int) -> bool:
        return self.first <= number <= self.last and number != NOBODY

    def __str__(self) -> str:
        return f"{self.first}-{self.last}"

    @classmethod
    def parse(cls, text: str) -> "IdRange":
        """Parse a range of ids such as "20000-59999", or raise InvalidRequest."""
        found = _RANGE.fullmatch(text.strip())
        return cls(int(found[1]), int(found[2])) if found is not None else cls(0, 0)


def check_id(name: str, number: int) -> None:
    """Raise InvalidRequest unless `number` is a valid Unix id.

    `name` is the word for the id in the error message: "uid" or "gid".
    """
    if number in _UNCHANGED:
        raise InvalidRequest(
            f'there is no {name} {number}: to the kernel this number means "unchanged"; omit the '
            f"{name}, or name another"
        )
    if not 0 <= number <= HIGHEST:
        raise InvalidRequest(f"there is no {name} {number}; ids range from 0 to {HIGHEST}")
