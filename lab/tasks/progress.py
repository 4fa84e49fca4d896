"""What a student's lab tells the trainer's board, and when the board calls a student stuck."""

from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec

BODY_LIMIT = 8000
MISSING_LIMIT = 300
FAILED_CHECKS = 3
"""A student with this many since their last correct step is stuck."""

_Count = Annotated[int, msgspec.Meta(ge=0, le=10**7)]
State = Literal["working", "solved", "left"]


class Joining(msgspec.Struct, frozen=True):
    """The request for a place in the class."""

    code: str
    name: str
    proof: str = ""
    """Of a student who has a key already."""


class Progress(msgspec.Struct, frozen=True):
    """How far a student is with a task. The student's machine says so; nothing proves it."""

    task: str
    state: State
    seconds: _Count = 0
    hints: _Count = 0
    failed_checks: _Count = 0
    missing: Annotated[str, msgspec.Meta(max_length=MISSING_LIMIT)] = ""
    """What the last check said."""
    has_read_solution: bool = False
    wants_help: bool = False
    earlier_failed_checks: _Count = 0
    """Those of `failed_checks` before the last correct step."""


class Report(msgspec.Struct, frozen=True):
    """Sent after everything that a student does with a task."""

    name: str
    proof: str
    progress: Progress
    flags: dict[str, str] = {}
    """By task. All are sent each time, so that one that got lost arrives with the next report."""


class Response(msgspec.Struct, frozen=True):
    """The board's response to both requests."""

    error: str = ""
    key: str = ""
    solutions: bool = False


class Heard(msgspec.Struct, frozen=True):
    """A student's last report."""

    progress: Progress
    at_s: float
    """By the board's clock, since the epoch."""


@dataclass(frozen=True, slots=True)
class Standing:
    """One student, as the trainer sees them now."""

    name: str
    progress: Progress | None = None
    minutes: int = 0
    stuck: str = ""
    """Why the trainer should go there."""


def judge_standing(name: str, heard: Heard, planned_minutes: int, now_s: float) -> Standing:
    """Return where a student stands, some time after their last report."""
    progress = heard.progress
    since_s = max(now_s - heard.at_s, 0) if progress.state == "working" else 0
    minutes = int((progress.seconds + since_s) // 60)
    failed = progress.failed_checks - progress.earlier_failed_checks
    reasons = (
        (progress.wants_help, "asks for help"),
        (progress.state == "left", "left the exercise unsolved"),
        (failed >= FAILED_CHECKS, f"{failed} failed checks"),
        (minutes > planned_minutes, f"over the planned {planned_minutes} minutes"),
    )
    stuck = [why for applies, why in reasons if applies and progress.state != "solved"]
    return Standing(name, progress, minutes, ", ".join(stuck))
