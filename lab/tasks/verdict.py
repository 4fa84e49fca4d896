"""The learner's words: judges the task that is up, and tells its text, hints and solution.

Each runs in a process of its own, and finds the task by what its set-up left.
"""

import json
import sys
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from strongroom.lab import leftovers
from strongroom.lab.capabilities import probe
from strongroom.lab.conductor import CONTEXT
from strongroom.lab.layout import Layout
from strongroom.lab.narrator import Narrator
from strongroom.lab.processes import Processes
from strongroom.lab.shell import LabError, Shell, environment_of
from strongroom.lab.stage import Lab
from strongroom.lab.tasks.registry import task_named
from strongroom.lab.tasks.results import Student
from strongroom.lab.tasks.task import Facts, Task

SOLVED, UNSOLVED = 0, 1


@dataclass(slots=True)
class Memory:
    """What is known of the task that is up."""

    task: str
    facts: dict[str, Any]
    hints: int = 0
    """How many the learner has seen."""
    solved: bool = False

    def save(self, layout: Layout) -> None:
        """Remember it for the next word."""
        (layout.private / "task.json").write_text(json.dumps(asdict(self)))

    @classmethod
    def load(cls, layout: Layout) -> "Memory":
        """Return what is known; raise LabError if no task is up."""
        try:
            if leftovers.is_up(layout):
                return cls(**json.loads((layout.private / "task.json").read_text()))
        except PermissionError:
            raise LabError("the task was started as root: use sudo") from None
        except FileNotFoundError:
            pass
        raise LabError(
            "no task is running; start one with `strongroom lab task NAME`. If you started one "
            "with `--directory DIR` or `--runtime`, run `. DIR/env` first"
        )


def check(layout: Layout) -> int:
    """Print what is still missing; return 0 if nothing is."""
    memory = Memory.load(layout)
    task, narrator = task_named(memory.task), Narrator()
    missing = look(lab_of(layout, task.managers), task, memory.facts)
    if missing:
        narrator.say("Not solved yet:")
        for one in missing:
            narrator.say(f"- {one}")
        return UNSOLVED
    memory.solved = True
    memory.save(layout)
    narrator.say(f"Solved: {task.title}.")
    narrator.say(task.lesson)
    return SOLVED


def look(lab: Lab, task: Task, facts: Facts) -> list[str]:
    """Return what is missing."""
    with lab.narrator.briefly():
        try:
            return list(task.missing(lab, facts))
        except LabError as error:
            return [f"the cluster does not respond: {error}"]


def environment_for(layout: Layout) -> dict[str, str]:
    """Return the environment of a learner's commands, and of the verdict.

    It names no context: who makes a new one, as after a restore, goes on with that.
    """
    environment = environment_of(layout.programs, layout.config, CONTEXT)
    del environment["STRONGROOM_CONTEXT"]
    return environment


def lab_of(layout: Layout, managers: tuple[str, ...]) -> Lab:
    """Return a lab that another process runs: to look at, not to start anything."""
    environment = environment_for(layout)
    narrator = Narrator()
    shell = Shell(narrator, environment, layout.working_directory)
    return Lab(layout, probe(), narrator, shell, Processes(layout, environment), managers)


def hint(layout: Layout) -> int:
    """Print the next hint below those before it."""
    memory = Memory.load(layout)
    hints = task_named(memory.task).hints
    memory.hints = min(memory.hints + 1, len(hints))
    memory.save(layout)
    for number, text in enumerate(hints[: memory.hints], 1):
        Narrator().say(f"Hint {number} of {len(hints)}: {text}")
    return 0


def solution(layout: Layout) -> int:
    """Print the commands that solve the task."""
    task = task_named(Memory.load(layout).task)
    sys.stdout.write(f"{task.solution}\n")
    Narrator().say(task.lesson)
    return 0


def tell(layout: Layout) -> int:
    """Print the task's text."""
    task, narrator = task_named(Memory.load(layout).task), Narrator()
    sys.stdout.write(f"\n{task.title} ({task.difficulty}, {task.minutes} minutes)\n\n")
    narrator.say(task.text)
    sys.stdout.write("\n")
    narrator.say(
        "Type `check`, `hint` or `solution`; `text` shows this again, and `exit` ends the task."
    )
    return 0


WORDS: Mapping[str, Callable[[Layout], int]] = {
    "check": check,
    "hint": hint,
    "solution": solution,
    "text": tell,
}
"""What the learner types, in the task's shell or from a second terminal."""


def answer(layout: Layout, word: str, name: str | None, student: Path | None) -> int:
    """Do what a word says for the task that is up; raise LabError if that is not the named one.

    `student`: the file with the student's line; with it, a solved task gives a result.
    """
    running = Memory.load(layout).task
    if name not in {None, running}:
        raise LabError(f"the running task is {running}, not {name}")
    code = WORDS[word](layout)
    if word == "check" and code == SOLVED and student is not None:
        result = Student.load(student).result(running)
        sys.stdout.write(f"\nYour result; its first word is the flag for CTFd:\n{result}\n")
    return code
