"""The operations that are compared, and the interface that each compared system implements."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Protocol

OURS: Final = "Strongroom"
OURS_ON_SQLITE: Final = "Strongroom on SQLite"
OPENBAO: Final = "OpenBao"
OPENBAO_BY_DEFAULT: Final = "OpenBao with default timing"
SWARM: Final = "Docker Swarm"
SERVER: Final = "a server"
FILE_WRITER: Final = "the file writer"
AHEAD_OF: Final = ": ahead of "
"""The separator in a ratio's name, as in "create, 1 caller: ahead of OpenBao"."""


class CannotRun(Exception):  # noqa: N818  # says what went wrong
    """A compared system, such as OpenBao, cannot run because this machine lacks a prerequisite."""


class Work(StrEnum):
    """The compared operations. Each value is the operation's label in the result tables."""

    CREATE_ALONE = "create, 1 caller"
    CREATE_TOGETHER = "create, 64 callers"
    CREATE_AT_LEADER = "create, 64 callers at the leader"
    ISSUE = "read 1 KB from the servers, 32 connections (no program of ours does)"
    ROTATE = "rotate to new bytes in the service's file"
    LOSE_LEADER = "kill -9 of the leader to first write"
    LIST = "list 1000 secrets by command"

    @property
    def is_rate(self) -> bool:
        """Whether the operation is measured in requests per second, instead of as a duration."""
        return self in {Work.CREATE_ALONE, Work.CREATE_TOGETHER, Work.CREATE_AT_LEADER, Work.ISSUE}


@dataclass(frozen=True, slots=True)
class Amount:
    """The numbers of create requests and read requests in one sample."""

    creates: int
    issues: int


class Side(Protocol):
    """A benchmarked system: three servers, and one process that writes a secret to a file."""

    @property
    def name(self) -> str:
        """The system's name in the result tables."""
        ...

    @property
    def notes(self) -> Mapping[Work, str]:
        """Remarks on how the system does each operation, which are shown with the results."""
        ...

    def sample(self, work: Work, amount: Amount, /) -> float | None:
        """Measure the operation `work` once, or return None if the system does not offer it.

        The result is in requests per second or in seconds; for `Work.LIST`, in milliseconds.
        """
        ...

    def processes(self) -> Mapping[str, Sequence[int]]:
        """Return the process ids of the system's servers and agent by role, without children."""
        ...
