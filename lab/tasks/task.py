"""The types that define an exercise: its setup, its steps, and the check for each step."""

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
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
    """One step of an exercise, with a function that checks whether the learner has done it.

    The check must fail in a newly set up exercise.
    """

    goal: str
    """The step's goal as a short imperative phrase, such as "find the key"."""
    missing: Callable[[Lab, Facts], Iterator[str]]
    """The step's check: a function that yields a message for each thing that is still missing.

    The step is complete if there are no messages. A message must not reveal the solution.
    """
    hints: tuple[str, ...]
    """The step's hints, from the vaguest to the most explicit."""
    text: str = ""
    """The instructions shown at this step; empty if the exercise's text is enough."""
    commands: Mapping[str, str] = field(default_factory=dict)
    """Maps each shell command that is suggested for this step to a short description."""
    is_prerequisite: bool = False
    """Whether later steps are checked only after this step has passed."""
    can_leak: bool = False
    """Whether this step's check can leak an API key, because it runs the learner's application.

    Such a check runs only when the learner types `check`. Harmless checks also run whenever the lab
    chooses a hint.
    """


@dataclass(frozen=True, slots=True)
class Task:
    """One exercise."""

    name: str
    title: str
    idea: str
    """What the exercise practises: one of the design's five ideas, or a phrase of its own.

    Students read it before they start, so it must not reveal the solution.
    """
    difficulty: Difficulty
    minutes: int
    text: str
    """The exercise's introduction, which describes the starting situation and the goal."""
    steps: tuple[Step, ...]
    lesson: str
    """A summary of what the exercise teaches, shown after success and with the solution."""
    set_up: Callable[[Lab], Facts]
    """The function that creates the exercise's starting situation.

    If the exercise uses a cluster, the function runs after the cluster and its services have
    started.
    """
    commands: Mapping[str, str] = field(default_factory=dict)
    """Maps each shell command that is suggested for the whole exercise to a short description."""
    managers: tuple[str, ...] = ("m1",)
    """The managers to start; empty for an exercise without a cluster."""
    programs: tuple[str, ...] = ()
    """The programs that must be installed for this exercise."""
    needs_lab_extra: bool = False
    """Whether the package must be installed with its extra `lab`, which has the secret scanner."""

    @property
    def solution(self) -> str:
        """The shell script that solves the exercise, with reasons and output as comments.

        docs/design/lab.md#solutions describes its format.
        """
        return (Path(__file__).parent / "solutions" / f"{self.name}.sh").read_text()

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
        """Return a short description of step `number`, such as "step 2 of 5, use the key"."""
        return f"step {number} of {len(self.steps)}, {self.steps[number - 1].goal}"
