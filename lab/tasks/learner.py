"""Implements the learner's actions during an exercise, such as checking or reading a hint.

Both the exercise's shell commands and its web page call these functions. Each action is saved, and
reported to the class's scoreboard. This module prints nothing.
"""

from collections.abc import Iterator
from pathlib import Path

from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.lab.conductor import CONTEXT
from strongroom.lab.machine.capabilities import probe
from strongroom.lab.machine.layout import Layout
from strongroom.lab.machine.processes import Processes
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.tasks import membership
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.progress import State
from strongroom.lab.tasks.registry import task_named
from strongroom.lab.tasks.task import Facts, Step
from strongroom.lab.terminal.narrator import Narrator
from strongroom.lab.terminal.shell import LabError, Shell, environment_of


def check(layout: Layout) -> dict[int, list[str]]:
    """Check the learner's work, and return the problems found, by step number.

    An exercise that was solved once stays solved, even if a later check finds problems.
    """
    memory = Memory.load(layout)
    task = task_named(memory.task)
    lab = lab_of(layout, task.managers)
    faults: dict[int, list[str]] = {}
    for number, step in enumerate(task.steps, 1):
        faults[number], is_judged = _judge(lab, step, memory.facts)
        if faults[number] and (step.is_prerequisite or not is_judged):
            break
    with Memory.changing(layout) as memory:
        memory.record_check(faults)
    report(layout)
    return faults


def find_step(layout: Layout) -> int:
    """Return the number of the first unfinished exercise step, or the last step if all are done."""
    last = len(task_named(Memory.load(layout).task).steps)
    return next(find_open_steps(layout), last)


def find_open_steps(layout: Layout) -> Iterator[int]:
    """Yield the numbers of the exercise steps that the learner has not finished.

    The first number is also saved as the learner's current step. Unlike the `check` command, this
    function never adds to the learner's count of failed checks.
    """
    memory = Memory.load(layout)
    task = task_named(memory.task)
    is_first, is_blocked = True, False
    for number, step in enumerate(task.steps, 1):
        if is_first:
            with Memory.changing(layout) as changed:
                changed.step = number
        if step.can_leak or is_blocked:
            is_done = not is_blocked and number in memory.done_steps
        else:
            is_done = not _judge(lab_of(layout, task.managers), step, memory.facts)[0]
        if not is_done:
            yield number
            is_first = False
            is_blocked |= step.is_prerequisite


def _judge(lab: Lab, step: Step, facts: Facts) -> tuple[list[str], bool]:
    """Check one exercise step; return the problems found, and whether the check could run."""
    with lab.narrator.briefly():
        try:
            return list(step.missing(lab, facts)), True
        except InvalidRequest as error:
            reason = error.message
        except LabError as error:
            reason = f"the cluster does not respond: {error}"
        except OSError as error:
            reason = (
                f"a part of the exercise is gone ({error}); leave with `exit` and start it again"
            )
    return [reason], False


def take_hint(layout: Layout, number: int) -> None:
    """Record that the learner read the hint with this number, and inform the scoreboard."""
    with Memory.changing(layout) as memory:
        if number not in memory.read_hints and 1 <= number <= len(task_named(memory.task).hints):
            memory.read_hints.append(number)
            memory.hints += 1
    report(layout)


def take_solution(layout: Layout) -> bool:
    """Return whether the learner may read the solution, and if so mark the solution as read."""
    report(layout)  # the response has the trainer's current setting
    if not may_read_solution(Memory.load(layout)):
        return False
    with Memory.changing(layout) as memory:
        memory.has_read_solution = True
    report(layout)
    return True


def ask_for_help(layout: Layout, *, wanted: bool) -> None:
    """Set or clear the learner's request for the trainer's help."""
    with Memory.changing(layout) as memory:
        memory.wants_help = wanted
    report(layout)


def find_membership(memory: Memory) -> membership.Membership | None:
    """Return the learner's membership in a trainer's class, or None if they have not joined."""
    return membership.Membership.load(Path(memory.student)) if memory.student else None


def may_read_solution(memory: Memory) -> bool:
    """Return whether the learner is allowed to read the solutions.

    In a class, the trainer decides, and the last setting received from the scoreboard applies.
    Outside a class, it is always allowed.
    """
    joined = find_membership(memory)
    return joined is None or joined.solutions


def report(layout: Layout, unsolved: State = "working") -> None:
    """Send the learner's progress to the class's scoreboard.

    `unsolved` is the state to report if the exercise is not yet solved, such as "left". If sending
    fails, the error message is saved in `Memory.board_error`.
    """
    memory = Memory.load(layout)
    if memory.student:
        error = membership.report(Path(memory.student), memory.describe_progress(unsolved))
        with Memory.changing(layout) as memory:
            memory.board_error = error


def environment_for(layout: Layout) -> dict[str, str]:
    """Return the environment variables for the learner's commands and for the exercise's checks.

    `STRONGROOM_CONTEXT` is not set, because it would override a context that the learner creates,
    for example by restoring a backup.
    """
    environment = environment_of(layout.programs, layout.config, CONTEXT)
    del environment["STRONGROOM_CONTEXT"]
    return environment | layout.repair_variables


def lab_of(layout: Layout, managers: tuple[str, ...]) -> Lab:
    """Return a `Lab` object with which to inspect a lab that is already running.

    `layout` gives the lab's directories, and `managers` the names of its managers.
    """
    environment = environment_for(layout)
    narrator = Narrator()
    shell = Shell(narrator, environment, layout.working_directory)
    return Lab(layout, probe(), narrator, shell, Processes(layout, environment), managers)
