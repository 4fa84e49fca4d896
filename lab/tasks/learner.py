"""What a learner can do with the task that is up, in its shell or on its page.

Each action is remembered, and reported to the trainer's board. Nothing here prints.
"""

from collections.abc import Iterator
from pathlib import Path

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
    """Judge the task, and return what is missing, by step. A task that was solved stays solved."""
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
    """Return the first step that is not done, or else the last."""
    last = len(task_named(Memory.load(layout).task).steps)
    return next(find_open_steps(layout), last)


def find_open_steps(layout: Layout) -> Iterator[int]:
    """Yield the steps that are not done, also without a `check`. The learner is at the first."""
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
    """Return what is missing, and whether the step could be judged at all."""
    with lab.narrator.briefly():
        try:
            return list(step.missing(lab, facts)), True
        except LabError as error:
            reason = f"the cluster does not respond: {error}"
        except OSError as error:
            reason = (
                f"a part of the exercise is gone ({error}); leave with `exit` and start it again"
            )
    return [reason], False


def take_hint(layout: Layout, number: int) -> None:
    """Record that a hint was read."""
    with Memory.changing(layout) as memory:
        if number not in memory.read_hints and 1 <= number <= len(task_named(memory.task).hints):
            memory.read_hints.append(number)
            memory.hints += 1
    report(layout)


def take_solution(layout: Layout) -> bool:
    """Return whether the learner may read the solution, and record it if so."""
    report(layout)  # the response has the trainer's current setting
    if not may_read_solution(Memory.load(layout)):
        return False
    with Memory.changing(layout) as memory:
        memory.has_read_solution = True
    report(layout)
    return True


def ask_for_help(layout: Layout, *, wanted: bool) -> None:
    """Call the trainer, or withdraw the call."""
    with Memory.changing(layout) as memory:
        memory.wants_help = wanted
    report(layout)


def find_membership(memory: Memory) -> membership.Membership | None:
    """Return the learner's class, if they have joined a board."""
    return membership.Membership.load(Path(memory.student)) if memory.student else None


def may_read_solution(memory: Memory) -> bool:
    """Return whether solutions were on when the board was last reached."""
    joined = find_membership(memory)
    return joined is None or joined.solutions


def report(layout: Layout, unsolved: State = "working") -> None:
    """Tell the trainer's board how it goes, and remember whether that worked."""
    memory = Memory.load(layout)
    if memory.student:
        error = membership.report(Path(memory.student), memory.describe_progress(unsolved))
        with Memory.changing(layout) as memory:
            memory.board_error = error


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
