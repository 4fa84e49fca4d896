"""What a task is: a cluster that is broken or exposed, and a verdict on what became of it."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from strongroom.lab.runtime.stage import Lab

Facts = dict[str, Any]
"""What a set-up leaves for the verdict; JSON."""


class Difficulty(StrEnum):
    """How much a task asks of somebody who has done the tour."""

    EASY = "easy"
    MEDIUM = "medium"
    HARD = "hard"


@dataclass(frozen=True, slots=True)
class Step:
    """A part of a task that is judged by itself. It is not done after the set-up."""

    goal: str
    """A few words in the imperative, such as "find the key"."""
    missing: Callable[[Lab, Facts], Iterator[str]]
    """Yields what is still wrong. It says what, never how to fix it."""
    hints: tuple[str, ...]
    """From a push in the right direction to nearly the answer."""
    text: str = ""
    """Shown when the learner reaches the step; none if the task's text says it all."""
    commands: Mapping[str, str] = field(default_factory=dict)
    """The lab's commands for this step, and what each does."""
    is_prerequisite: bool = False
    """Whether the steps after it are judged only once it is done. Otherwise any order counts."""
    can_leak: bool = False
    """Whether `missing` runs a program that may leak a key. Only a check judges such a step."""


@dataclass(frozen=True, slots=True)
class Task:
    """One exercise."""

    name: str
    title: str
    difficulty: Difficulty
    minutes: int
    text: str
    """The situation, and what must be true at the end."""
    steps: tuple[Step, ...]
    solution: str
    """Lines for the learner's shell. A test types them."""
    lesson: str
    """What to remember; shown with the solution, and before the task's `debrief`."""
    set_up: Callable[[Lab], Facts]
    """Runs in a cluster with the services of `steps/setting`, or in an empty place."""
    commands: Mapping[str, str] = field(default_factory=dict)
    """The lab's commands for all steps, and what each does."""
    managers: tuple[str, ...] = ("m1",)
    """The managers of its cluster; none for a task without a cluster."""
    programs: tuple[str, ...] = ()
    """What must be installed for it."""

    @property
    def hints(self) -> list[tuple[int, str]]:
        """The hints of all steps, each after the number of its step."""
        return [(number, hint) for number, step in enumerate(self.steps, 1) for hint in step.hints]

    @property
    def has_step_texts(self) -> bool:
        """Whether its steps have texts of their own."""
        return any(step.text for step in self.steps)

    @property
    def all_commands(self) -> dict[str, str]:
        """Its commands, and those of its steps."""
        of_steps = {name: use for step in self.steps for name, use in step.commands.items()}
        return {**self.commands, **of_steps}

    def describe_step(self, number: int) -> str:
        """Return words such as "step 2 of 5, use the key"."""
        return f"step {number} of {len(self.steps)}, {self.steps[number - 1].goal}"
