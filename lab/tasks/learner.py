"""What a learner can do with the task that is up, in its shell or on its page.

Each action is remembered, and reported to the trainer's board. Nothing here prints.
"""

from pathlib import Path

from strongroom.lab.capabilities import probe
from strongroom.lab.conductor import CONTEXT
from strongroom.lab.layout import Layout
from strongroom.lab.narrator import Narrator
from strongroom.lab.processes import Processes
from strongroom.lab.shell import LabError, Shell, environment_of
from strongroom.lab.stage import Lab
from strongroom.lab.tasks import membership
from strongroom.lab.tasks.memory import Memory
from strongroom.lab.tasks.progress import State
from strongroom.lab.tasks.registry import task_named
from strongroom.lab.tasks.task import Facts, Task


def check(layout: Layout) -> list[str]:
    """Judge the task, and return what is missing. A task that was solved once stays solved."""
    memory = Memory.load(layout)
    task = task_named(memory.task)
    missing = look(lab_of(layout, task.managers), task, memory.facts)
    with Memory.changing(layout) as memory:
        memory.missing = missing
        memory.failed_checks += bool(missing)
        memory.solved |= not missing
    report(layout)
    return missing


def look(lab: Lab, task: Task, facts: Facts) -> list[str]:
    """Return what is missing."""
    with lab.narrator.briefly():
        try:
            return list(task.missing(lab, facts))
        except LabError as error:
            return [f"the cluster does not respond: {error}"]
        except OSError as error:
            return [f"a part of the task is gone ({error}); leave with `exit` and start it again"]


def take_hint(layout: Layout, number: int) -> int:
    """Record that the hints up to this one were read; return how many that are by now."""
    with Memory.changing(layout) as memory:
        memory.hints = min(max(memory.hints, number), len(task_named(memory.task).hints))
    report(layout)
    return memory.hints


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
