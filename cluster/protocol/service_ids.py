"""The range of uids and gids for services on the nodes. Pure.

Managers assign ids from it. A node's own range may be smaller, never larger.
"""

import re
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.protocol.errors import InvalidRequest

LOWEST: Final = 1_000
"""The lowest id for a service; lower ids belong to accounts of the machine and of images."""
HIGHEST: Final = 2**31 - 1
FIRST: Final = 20_000
LAST: Final = 59_999
NOBODY: Final = 65_534
"""The account `nobody`; in 0.1.0 services without an id of their own had it."""

_UNCHANGED: Final = (-1, 2**32 - 1)
"""Both are (uid_t) -1, which tells chown(2) and setresuid(2) to leave an id as it is."""

_RANGE = re.compile(r"([0-9]{1,10})-([0-9]{1,10})")


@dataclass(frozen=True, slots=True)
class IdRange:
    """Ids from `first` to `last`, both included."""

    first: int = FIRST
    last: int = LAST

    def __post_init__(self) -> None:
        if not LOWEST <= self.first <= self.last <= HIGHEST:
            raise InvalidRequest(
                f"the range of ids is not valid; use FIRST-LAST, like 20000-59999, from {LOWEST}"
            )

    def __contains__(self, number: int) -> bool:
        return self.first <= number <= self.last and number != NOBODY

    def __str__(self) -> str:
        return f"{self.first}-{self.last}"

    @classmethod
    def parse(cls, text: str) -> "IdRange":
        """Return the range in "FIRST-LAST", or raise InvalidRequest."""
        found = _RANGE.fullmatch(text.strip())
        return cls(int(found[1]), int(found[2])) if found is not None else cls(0, 0)


def check_id(name: str, number: int) -> None:
    """Raise InvalidRequest unless `number` can be an id. `name`: "uid" or "gid"."""
    if number in _UNCHANGED:
        raise InvalidRequest(
            f'there is no {name} {number}: to the kernel this number means "unchanged"; omit the '
            f"{name}, or name another"
        )
    if not 0 <= number <= HIGHEST:
        raise InvalidRequest(f"there is no {name} {number}; ids range from 0 to {HIGHEST}")
