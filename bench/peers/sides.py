"""What each side of a comparison can be asked to do: the same work, on the same machine."""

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
"""Between the work and the peer, in the name of a ratio's row."""


class CannotRun(Exception):  # noqa: N818  # says what went wrong
    """This machine lacks what a peer needs."""


class Work(StrEnum):
    """The work, as rows name it."""

    CREATE_ALONE = "create, 1 caller"
    CREATE_TOGETHER = "create, 64 callers"
    CREATE_AT_LEADER = "create, 64 callers at the leader"
    ISSUE = "read 1 KB from the servers, 32 connections (no program of ours does)"
    ROTATE = "rotate to new bytes in the service's file"
    LOSE_LEADER = "kill -9 of the leader to first write"
    LIST = "list 1000 secrets by command"

    @property
    def is_rate(self) -> bool:
        """Whether more is better."""
        return self in {Work.CREATE_ALONE, Work.CREATE_TOGETHER, Work.CREATE_AT_LEADER, Work.ISSUE}


@dataclass(frozen=True, slots=True)
class Amount:
    """How much one sample asks for."""

    creates: int
    issues: int


class Side(Protocol):
    """One system under comparison, running with three servers and one file writer."""

    @property
    def name(self) -> str:
        """What rows call it."""
        ...

    @property
    def notes(self) -> Mapping[Work, str]:
        """What a reader must know of its rows."""
        ...

    def sample(self, work: Work, amount: Amount, /) -> float | None:
        """Do some work once: return requests a second, seconds (milliseconds for a command), or
        None where it has no such thing."""
        ...

    def processes(self) -> Mapping[str, Sequence[int]]:
        """Return the ids of its servers and of its file writer, without their children."""
        ...
