"""Defines the messages between a student's lab and the trainer's scoreboard.

This module also decides when a student counts as stuck.
"""

from dataclasses import dataclass
from typing import Annotated, Literal

import msgspec

BODY_LIMIT = 8000
MISSING_LIMIT = 300
FAILED_CHECKS = 3
"""After this many failed checks without completing a step, a student counts as stuck."""

_Count = Annotated[int, msgspec.Meta(ge=0, le=10**7)]
State = Literal["working", "solved", "left"]


class Joining(msgspec.Struct, frozen=True):
    """A student's request to join the class."""

    code: str
    name: str
    proof: str = ""
    """The token that authenticates a student who joins again; empty for a new student."""


class Progress(msgspec.Struct, frozen=True):
    """A student's progress in an exercise, as reported by their machine and not verified."""

    task: str
    state: State
    seconds: _Count = 0
    hints: _Count = 0
    failed_checks: _Count = 0
    missing: Annotated[str, msgspec.Meta(max_length=MISSING_LIMIT)] = ""
    """The problems that the most recent `check` command found in the student's work."""
    has_read_solution: bool = False
    wants_help: bool = False
    earlier_failed_checks: _Count = 0
    """The value of `failed_checks` when the student last completed a step."""


class Report(msgspec.Struct, frozen=True):
    """The progress message that a student's lab sends to the class's scoreboard.

    It is sent after each action of the student, such as running `check` or reading a hint.
    """

    name: str
    proof: str
    progress: Progress
    flags: dict[str, str] = {}
    """Maps each solved exercise to the token (CTF flag) that proves that the student solved it.

    Every report repeats all tokens, in case an earlier report was lost.
    """


class Response(msgspec.Struct, frozen=True):
    """The scoreboard's response to a student's join request or progress report."""

    error: str = ""
    key: str = ""
    solutions: bool = False


class Heard(msgspec.Struct, frozen=True):
    """The most recent progress report that the scoreboard received from a student."""

    progress: Progress
    at_s: float
    """The Unix time at which the scoreboard received the student's progress report."""


@dataclass(frozen=True, slots=True)
class Standing:
    """One student's row on the trainer's page."""

    name: str
    progress: Progress | None = None
    minutes: int = 0
    stuck: str = ""
    """Why the student needs help; empty if they do not."""


def judge_standing(name: str, heard: Heard, planned_minutes: int, now_s: float) -> Standing:
    """Build a student's row for the trainer's page, which shows whether they are stuck.

    `heard` is the student's latest progress report. `planned_minutes` is how long the exercise
    should take. Taking longer is one of several signs of being stuck.
    """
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
