"""The learner's terminal commands: `check`, `hint`, `solution` and `text`.

Each runs in its own process, and loads the exercise's saved state.
"""

import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TextIO

from strongroom.lab.machine.layout import Layout
from strongroom.lab.tasks import learner
from strongroom.lab.tasks.debrief import Debrief, load_debrief
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.registry import TASKS, task_named
from strongroom.lab.tasks.results import Student
from strongroom.lab.tasks.task import Task
from strongroom.lab.terminal.narrator import Narrator
from strongroom.lab.terminal.shell import LabError

SOLVED, UNSOLVED = 0, 1


def check(layout: Layout) -> int:
    """Check the learner's work, and print the newly completed steps and the remaining problems.

    Return 0 if the exercise is solved, and 1 otherwise.
    """
    faults = learner.check(layout)
    memory = Memory.load(layout)
    task, narrator = task_named(memory.task), Narrator()
    if any(faults.values()):
        _print_unsolved(task, memory, faults)
        return UNSOLVED
    period = "" if task.title.endswith("?") else "."
    narrator.say(f"Solved: {task.title}{period}")
    narrator.say(task.lesson)
    _print_debrief(narrator, load_debrief(task.name))
    return SOLVED


def _print_unsolved(task: Task, memory: Memory, faults: Mapping[int, list[str]]) -> None:
    narrator, missing = Narrator(), memory.missing
    for number in memory.new_steps:
        narrator.say(f"Correct: {task.describe_step(number)}.")
    if not memory.new_steps:
        narrator.say("Not solved yet:")
    elif task.has_step_texts:
        _write_step(task, memory.step, "Next is", sys.stdout)
        narrator.say("Still missing in this step:")
        missing = faults[memory.step]
    else:
        narrator.say(f"Next is {task.describe_step(memory.step)}. Still missing:")
    for fault in missing:
        narrator.say(f"- {fault}")
    if not memory.new_steps and task.has_step_texts:
        narrator.say(f"You are at {task.describe_step(memory.step)}; `text` shows it.")


def _print_debrief(narrator: Narrator, debrief: Debrief) -> None:
    for heading, text in debrief.sections.items():
        sys.stdout.write("\n")
        narrator.say(f"{heading}: {text}")
    sys.stdout.write("\n")
    for entry in debrief.entries:
        narrator.say(f"{entry.name}. {entry.note} {entry.url}")


def hint(layout: Layout) -> int:
    """Print the hints for the unfinished steps, up to and including the first unread hint."""
    memory = Memory.load(layout)
    task, narrator = task_named(memory.task), Narrator()
    step = 0
    for step in learner.find_open_steps(layout):
        if len(task.steps) > 1:
            narrator.say(f"For {task.describe_step(step)}:")
        for number, (its_step, text) in enumerate(task.hints, 1):
            if its_step == step:
                narrator.say(f"Hint {number} of {len(task.hints)}: {text}")
                if number not in memory.read_hints:
                    learner.take_hint(layout, number)
                    return 0
    if not step:
        narrator.say("No step needs a hint now. Type `check`.")
    return 0


def solution(layout: Layout) -> int:
    """Print the exercise's solution; raise LabError if the trainer has disabled solutions."""
    task = task_named(Memory.load(layout).task)
    if not learner.take_solution(layout):
        raise LabError("the trainer has turned solutions off; type `hint`, or ask the trainer")
    narrator = Narrator()
    narrator.comment("`#>` marks the output that matters, and `...` stands for text left out.")
    sys.stdout.write(f"\n{task.solution}\n")
    narrator.comment(task.lesson)
    return 0


def print_text(layout: Layout) -> int:
    """Print the exercise's text, and the instructions for the current step."""
    memory = Memory.load(layout)
    task = task_named(memory.task)
    step = learner.find_step(layout) if task.has_step_texts else memory.step
    write_text(task, step, sys.stdout, offers_solution=learner.may_read_solution(memory))
    if memory.board_error:
        Narrator().say(f"The trainer does not see your progress: {memory.board_error}.")
    return 0


def write_text(task: Task, step: int, out: TextIO, *, offers_solution: bool) -> None:
    """Write the exercise's introduction, and the instructions for `step`, to `out`."""
    narrator = Narrator(out)
    out.write(f"\n{task.title} ({task.difficulty}, {task.minutes} minutes)\n\n")
    narrator.say(task.text)
    out.write("\n")
    _write_commands(task.commands, out)
    if task.has_step_texts:
        _write_step(task, step, "This is", out)
    words = "`check`, `hint` or `solution`" if offers_solution else "`check` or `hint`"
    narrator.say(f"Type {words}. `text` shows this again; `exit` ends it.")


def _write_step(task: Task, number: int, introduction: str, out: TextIO) -> None:
    step, narrator = task.steps[number - 1], Narrator(out)
    narrator.say(f"{introduction} {task.describe_step(number)}:")
    narrator.say(step.text)
    out.write("\n")
    _write_commands(step.commands, out)


def _write_commands(commands: Mapping[str, str], out: TextIO) -> None:
    if commands:
        width = max(map(len, commands))
        out.writelines(f"  {name:<{width}}  {use}\n" for name, use in commands.items())
        out.write("\n")


WORDS: Mapping[str, Callable[[Layout], int]] = {
    "check": check,
    "hint": hint,
    "solution": solution,
    "text": print_text,
}
"""The function for each of the learner's commands."""


def run_command(layout: Layout, word: str, name: str | None, student: Path | None) -> int:
    """Run one of the learner's commands, and return its exit code.

    `word` is the command, such as "check". `name` is the exercise that the learner named, if any.
    Raises LabError if a different exercise is running.

    `student` is the learner's key file in a class. A successful `check` uses it to print a proof
    for the trainer.
    """
    running = Memory.load(layout).task
    if name not in {None, running}:
        raise LabError(f"the running exercise is {running}, not {name}")
    code = WORDS[word](layout)
    if word == "check" and code == SOLVED:
        is_interactive = sys.stdin.isatty() and sys.stdout.isatty()
        _print_result(Memory.load(layout), student, is_interactive=is_interactive)
        if is_interactive:
            _print_next_command(running, is_in_class=student is not None)
    return code


def _print_result(memory: Memory, student: Path | None, *, is_interactive: bool) -> None:
    """Print the student's proof, and whether the trainer has the result.

    A person whose result is on the board needs no proof. A script always gets it.
    """
    is_on_board = not memory.board_error and learner.find_membership(memory) is not None
    if student is not None and not (is_on_board and is_interactive):
        result = Student.load(student).result(memory.task)
        sys.stdout.write(f"\nYour result; its first word is the flag for CTFd:\n{result}\n")
    elif is_on_board and is_interactive:
        sys.stdout.write("\n")
    if memory.board_error:
        Narrator().say(
            f"The trainer does not have it yet: {memory.board_error}. It is sent again with your "
            "next `check`, also in another exercise."
        )
    elif is_on_board:
        Narrator().say("It is on the trainer's board; you need not hand it in.")


def _print_next_command(solved: str, *, is_in_class: bool) -> None:
    """Repeat the verdict, which the debrief has pushed off a small screen, and say how to go on.

    In a class, the trainer chooses the next exercise.
    """
    later = TASKS[TASKS.index(task_named(solved)) + 1 :]
    if is_in_class:
        advice = "Then start the next one with `strongroom lab task NAME`."
    elif later:
        advice = f"Then start the next one with `strongroom lab task {later[0].name}`."
    else:
        advice = "It is the last one; `strongroom lab task --list` lists them all."
    narrator = Narrator()
    sys.stdout.write("\n")
    narrator.emphasise("Solved. Type `exit` to leave this exercise.")
    narrator.say(advice)
