"""The types that define an exercise: its setup, its steps, and the check for each step."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any

from strongroom.lab.runtime.stage import Lab

Facts = dict[str, Any]
"""JSON data that an exercise's setup saves for its checks."""


class Difficulty(StrEnum):
    """How hard an exercise is for a learner who has done the tour."""

    EASY = "easy"
    MEDIUM = "medium"
    HARD = "hard"


@dataclass(frozen=True, slots=True)
class Step:
    """A part of an exercise with its own check, which must fail directly after the setup."""

    goal: str
    """A few words in the imperative, such as "find the key"."""
    missing: Callable[[Lab, Facts], Iterator[str]]
    """The step's check. It yields a message for each fault, without saying how to fix it."""
    hints: tuple[str, ...]
    """The step's hints, from the vaguest to the most explicit."""
    text: str = ""
    """The instructions shown at this step; empty if the exercise's text is enough."""
    commands: Mapping[str, str] = field(default_factory=dict)
    """The lab's commands for this step, and what each does."""
    is_prerequisite: bool = False
    """Whether later steps are checked only after this step has passed."""
    can_leak: bool = False
    """Whether checking this step may leak a key, so that only an explicit `check` may do it."""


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
    """The shell commands that solve the exercise. A test runs them."""
    lesson: str
    """The main point of the exercise, shown with the solution and before the debrief."""
    set_up: Callable[[Lab], Facts]
    """Creates the starting situation, after the cluster and its services (if any) have started."""
    commands: Mapping[str, str] = field(default_factory=dict)
    """The lab's commands for all steps, and what each does."""
    managers: tuple[str, ...] = ("m1",)
    """The managers to start; empty for an exercise without a cluster."""
    programs: tuple[str, ...] = ()
    """The programs that must be installed for this exercise."""

    @property
    def hints(self) -> list[tuple[int, str]]:
        """The hints of all steps, as (step number, hint) pairs."""
        return [(number, hint) for number, step in enumerate(self.steps, 1) for hint in step.hints]

    @property
    def has_step_texts(self) -> bool:
        """Whether any step has its own instructions."""
        return any(step.text for step in self.steps)

    @property
    def all_commands(self) -> dict[str, str]:
        """The commands of the exercise and of all its steps, with their descriptions."""
        of_steps = {name: use for step in self.steps for name, use in step.commands.items()}
        return {**self.commands, **of_steps}

    def describe_step(self, number: int) -> str:
        """Return words such as "step 2 of 5, use the key"."""
        return f"step {number} of {len(self.steps)}, {self.steps[number - 1].goal}"
