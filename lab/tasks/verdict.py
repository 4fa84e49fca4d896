"""The learner's words in a terminal: `check`, `hint`, `solution` and `text`.

Each runs in a process of its own, and finds the task by what its set-up left.
"""

import sys
from collections.abc import Callable, Mapping
from pathlib import Path

from strongroom.lab.layout import Layout
from strongroom.lab.narrator import Narrator
from strongroom.lab.shell import LabError
from strongroom.lab.tasks import learner
from strongroom.lab.tasks.debrief import Debrief, load_debrief
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.registry import task_named
from strongroom.lab.tasks.results import Student

SOLVED, UNSOLVED = 0, 1


def check(layout: Layout) -> int:
    """Print what is still missing; return 0 if nothing is."""
    task, narrator = task_named(Memory.load(layout).task), Narrator()
    missing = learner.check(layout)
    if missing:
        narrator.say("Not solved yet:")
        for one in missing:
            narrator.say(f"- {one}")
        return UNSOLVED
    period = "" if task.title.endswith("?") else "."
    narrator.say(f"Solved: {task.title}{period}")
    narrator.say(task.lesson)
    _tell_debrief(narrator, load_debrief(task.name))
    return SOLVED


def _tell_debrief(narrator: Narrator, debrief: Debrief) -> None:
    for heading, text in debrief.sections.items():
        sys.stdout.write("\n")
        narrator.say(f"{heading}: {text}")
    sys.stdout.write("\n")
    for entry in debrief.entries:
        narrator.say(f"{entry.name}. {entry.note} {entry.url}")


def hint(layout: Layout) -> int:
    """Print the next hint below those before it."""
    memory = Memory.load(layout)
    hints = task_named(memory.task).hints
    for number, text in enumerate(hints[: learner.take_hint(layout, memory.hints + 1)], 1):
        Narrator().say(f"Hint {number} of {len(hints)}: {text}")
    return 0


def solution(layout: Layout) -> int:
    """Print the commands that solve the task; raise LabError if the trainer does not allow it."""
    task = task_named(Memory.load(layout).task)
    if not learner.take_solution(layout):
        raise LabError("the trainer has turned solutions off; type `hint`, or ask the trainer")
    sys.stdout.write(f"{task.solution}\n")
    Narrator().say(task.lesson)
    return 0


def tell(layout: Layout) -> int:
    """Print the task's text."""
    memory = Memory.load(layout)
    task, narrator = task_named(memory.task), Narrator()
    sys.stdout.write(f"\n{task.title} ({task.difficulty}, {task.minutes} minutes)\n\n")
    for paragraph in task.paragraphs:
        narrator.say(paragraph)
        sys.stdout.write("\n")
    words = "`check` or `hint`"
    if learner.may_read_solution(memory):
        words = "`check`, `hint` or `solution`"
    narrator.say(f"Type {words}; `text` shows this again, and `exit` ends the task.")
    if memory.board_error:
        narrator.say(f"The trainer does not see your progress: {memory.board_error}.")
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
    if word == "check" and code == SOLVED:
        _tell_result(Memory.load(layout), student)
    return code


def _tell_result(memory: Memory, student: Path | None) -> None:
    if student is not None:
        result = Student.load(student).result(memory.task)
        sys.stdout.write(f"\nYour result; its first word is the flag for CTFd:\n{result}\n")
    if memory.board_error:
        Narrator().say(
            f"The trainer does not have it yet: {memory.board_error}. It is sent again with your "
            "next `check`, also in another task."
        )
    elif learner.find_membership(memory):
        Narrator().say("It is on the trainer's board; you need not hand it in.")
