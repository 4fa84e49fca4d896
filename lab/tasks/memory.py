"""What is known of the task that is up. The learner's words and the task's page share it."""

import json
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from strongroom.lab.machine.layout import Layout
from strongroom.lab.runtime import leftovers
from strongroom.lab.tasks import files
from strongroom.lab.tasks.progress import MISSING_LIMIT, Progress, State
from strongroom.lab.terminal.shell import LabError


@dataclass(slots=True)
class Memory:
    """One run of a task."""

    task: str
    facts: dict[str, Any]
    student: str = ""
    """The file with the student's line."""
    started_s: float = field(default_factory=time.monotonic)
    hints: int = 0
    """How many the learner has seen."""
    failed_checks: int = 0
    missing: list[str] = field(default_factory=list)
    """What the last check said."""
    solved: bool = False
    has_read_solution: bool = False
    wants_help: bool = False
    board_error: str = ""
    """Why the last report did not reach the trainer's board."""
    step: int = 1
    """The first step that is not done. Steps and hints are numbered from 1."""
    done_steps: list[int] = field(default_factory=list)
    """Those that were done at the last check."""
    new_steps: list[int] = field(default_factory=list)
    """Those of them that were not done at the check before."""
    earlier_failed_checks: int = 0
    """The failed checks before the last correct step."""
    read_hints: list[int] = field(default_factory=list)

    def record_check(self, faults: Mapping[int, list[str]]) -> None:
        """Enter the faults of each step that was judged. A check with a new step has not failed."""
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
        """Remember it for the next word."""
        files.write_json(_file(layout), asdict(self))

    @classmethod
    def load(cls, layout: Layout) -> "Memory":
        """Return what is known; raise LabError if no task is up."""
        try:
            if leftovers.is_up(layout):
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
    def changing(cls, layout: Layout) -> Iterator["Memory"]:
        """Yield what is known, and save it afterwards."""
        with files.locked(_file(layout)):
            memory = cls.load(layout)
            yield memory
            memory.save(layout)

    def describe_progress(self, unsolved: State) -> Progress:
        """Return what the trainer is told."""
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
