"""What a task is: a cluster that is broken or exposed, and a verdict on what became of it."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from strongroom.lab.stage import Lab

Facts = dict[str, Any]
"""What a set-up leaves for the verdict; JSON."""


class Difficulty(StrEnum):
    """How much a task asks of somebody who has done the tour."""

    EASY = "easy"
    MEDIUM = "medium"
    HARD = "hard"


@dataclass(frozen=True, slots=True)
class Task:
    """One exercise."""

    name: str
    title: str
    difficulty: Difficulty
    minutes: int
    text: str
    """The situation, and what must be true at the end."""
    hints: tuple[str, ...]
    """From a push in the right direction to nearly the answer."""
    solution: str
    """Lines for the learner's shell. A test types them."""
    lesson: str
    """What to remember; shown with the solution, and before the task's `debrief`."""
    set_up: Callable[[Lab], Facts]
    """Runs in a cluster with the services of `steps/setting`, or in an empty place."""
    missing: Callable[[Lab, Facts], Iterator[str]]
    """Yields what is still wrong. It says what, never how to mend it, and changes nothing."""
    managers: tuple[str, ...] = ("m1",)
    """The managers of its cluster; none for a task without a cluster."""
    programs: tuple[str, ...] = ()
    """What must be installed for it."""

    @property
    def paragraphs(self) -> list[str]:
        """The text, divided at its empty lines."""
        return self.text.split("\n\n")
