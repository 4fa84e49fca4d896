"""Exports the exercises as a CSV file of challenges for the capture-the-flag platform CTFd.

Import the file in CTFd under Config > Backup > Import CSV.

A flag is a secret string which proves that an exercise was solved. Each student has different
flags, but CTFd also accepts a flag copied from a classmate. The trainer can detect that in CTFd's
list of submissions.
"""

import csv
import json
from typing import TextIO

from strongroom.lab.machine.installation import adapt_commands
from strongroom.lab.tasks.registry import TASKS
from strongroom.lab.tasks.results import Class
from strongroom.lab.tasks.task import Difficulty, Task

COLUMNS = (
    *("name", "description", "category", "value", "type", "state"),
    *("max_attempts", "flags", "tags", "hints", "type_data"),
)
_POINTS = {Difficulty.EASY: 100, Difficulty.MEDIUM: 200, Difficulty.HARD: 300}


def write(group: Class, out: TextIO) -> None:
    """Write a CSV row for each exercise, which includes every student's CTF flag for it."""
    table = csv.DictWriter(out, COLUMNS)
    table.writeheader()
    for task in TASKS:
        table.writerow(_challenge(group, task))


def _challenge(group: Class, task: Task) -> dict[str, object]:
    points = _POINTS[task.difficulty]
    # Hints are free, as they are in the task's shell and on its page.
    hints = [{"content": _line(hint), "cost": 0} for _, hint in task.hints]
    flags = [group.student(name).flag(task.name) for name in group.students]
    return {
        "name": task.title,
        "description": _describe(task),
        "category": "Strongroom",
        "value": points,
        "type": "standard",
        "state": "visible",
        "max_attempts": 0,
        "flags": json.dumps([{"type": "static", "content": flag, "data": ""} for flag in flags]),
        "tags": f"{task.difficulty},{task.minutes} minutes",
        "hints": json.dumps(hints),
        "type_data": "",
    }


def _describe(task: Task) -> str:
    """Return the exercise's introduction, steps and commands as Markdown."""
    steps = [f"{at}. {_line(step.text)}" for at, step in enumerate(task.steps, 1) if step.text]
    commands = [f"- `{name}` {use}" for name, use in task.all_commands.items()]
    parts = (
        f"`strongroom lab task {task.name}`",
        _line(task.text),
        *map("\n".join, (steps, commands)),
    )
    return adapt_commands("\n\n".join(filter(None, parts)))


def _line(text: str) -> str:
    return " ".join(text.split())
