"""The saved state of the running exercise, shared by the learner's commands and the web page."""

import json
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from strongroom.lab.machine.layout import Layout
from strongroom.lab.runtime import cleanup
from strongroom.lab.tasks import files
from strongroom.lab.tasks.progress import MISSING_LIMIT, Progress, State
from strongroom.lab.terminal.shell import LabError


@dataclass(slots=True)
class Memory:
    """The state of one run of an exercise."""

    task: str
    facts: dict[str, Any]
    student: str = ""
    """The path of the key file that identifies the learner in a class; empty if there is none."""
    started_s: float = field(default_factory=time.monotonic)
    hints: int = 0
    """The number of hints that the learner has read."""
    failed_checks: int = 0
    missing: list[str] = field(default_factory=list)
    """The problems that the most recent `check` command found in the learner's work."""
    solved: bool = False
    has_read_solution: bool = False
    wants_help: bool = False
    board_error: str = ""
    """The error from the last attempt to send progress to the scoreboard; empty on success."""
    step: int = 1
    """The number of the exercise's first unfinished step, counting from 1."""
    done_steps: list[int] = field(default_factory=list)
    """The steps that passed the last check."""
    new_steps: list[int] = field(default_factory=list)
    """The numbers of the exercise steps that passed the latest `check` but not the previous."""
    earlier_failed_checks: int = 0
    """The value of `failed_checks` when the learner last completed a step."""
    read_hints: list[int] = field(default_factory=list)

    def record_check(self, faults: Mapping[int, list[str]]) -> None:
        """Record the result of a `check` command; `faults` maps step numbers to problems.

        A check with problems counts as failed, unless the learner has just completed a new step.
        """
        done = [number for number, found in faults.items() if not found]
        self.new_steps = [number for number in done if number not in self.done_steps]
        self.done_steps = done
        self.step = min(faults.keys() - done, default=len(faults))
        self.missing = list(dict.fromkeys(fault for found in faults.values() for fault in found))
        self.solved |= not self.missing
        if self.new_steps:
            self.earlier_failed_checks = self.failed_checks
        elif self.missing:
            self.failed_checks += 1

    def save(self, layout: Layout) -> None:
        """Save the exercise's state to a file, from which the learner's next command loads it."""
        files.write_json(_file(layout), asdict(self))

    @classmethod
    def load(cls, layout: Layout) -> Memory:
        """Load the running exercise's state; raise LabError if no exercise is running."""
        try:
            if cleanup.is_up(layout):
                return cls(**json.loads(_file(layout).read_text()))
        except PermissionError:
            raise LabError("the exercise was started as root: use sudo") from None
        except FileNotFoundError:
            pass
        raise LabError(
            "no exercise is running; start one with `strongroom lab task NAME`. If you started one "
            "with `--directory DIR` or `--runtime`, run `. DIR/env` first"
        )

    @classmethod
    @contextmanager
    def changing(cls, layout: Layout) -> Iterator[Memory]:
        """Lock and yield the running exercise's state, and save it when the block ends."""
        with files.locked(_file(layout)):
            memory = cls.load(layout)
            yield memory
            memory.save(layout)

    def describe_progress(self, unsolved: State) -> Progress:
        """Return the progress report to send to the class's scoreboard.

        `unsolved` is the state to report if the exercise is not solved.
        """
        correct = [f"step {number} is correct" for number in self.new_steps if self.missing]
        return Progress(
            self.task,
            "solved" if self.solved else unsolved,
            int(time.monotonic() - self.started_s),
            self.hints,
            self.failed_checks,
            "; ".join(correct + self.missing)[:MISSING_LIMIT],
            self.has_read_solution,
            self.wants_help,
            self.earlier_failed_checks,
        )


def _file(layout: Layout) -> Path:
    return layout.private / "task.json"
