"""Every task refuses lazy and wrong answers, in each variant, and also after a minute."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from queue import Queue

import pytest

from strongroom.lab.tasks.registry import TASKS, task_named
from tests.harness.training.lab_place import Place, lab_place
from tests.systems.training.task_answers import SOLUTION, SOLVED, WALKS, Walk, take

CHEAP = [one for one in WALKS if not task_named(one.task).managers and not one.name]
COPIES = [one for one in WALKS if one.task in {"move-it", "too-much"} and not one.name]
WAIT_S = 60
AT_ONCE = 8


def test_every_task_has_a_wrong_answer_and_its_solution() -> None:
    answers = [(one.task, *answer) for one in WALKS for answer in one.answers]
    names = {task.name for task in TASKS}
    assert {task for task, _, verdict in answers if verdict != SOLVED} == names
    assert {task for task, typed, _ in answers if typed == SOLUTION} == names


@pytest.mark.parametrize(
    "walk",
    [*CHEAP, *(pytest.param(one, marks=pytest.mark.needs_root) for one in COPIES)],
    ids=lambda one: one.task,
)
def test_wrong_answers_are_refused(walk: Walk) -> None:
    with lab_place() as place:
        assert take(place, walk, 0, "sqlite") == []


def list_engines(walk: Walk) -> tuple[str, ...]:
    managers = len(task_named(walk.task).managers)
    return ("sqlite", "etcd") if managers == 1 else ("etcd",)


@pytest.mark.needs_root
def test_every_walk_in_every_variant_after_a_minute() -> None:
    """One test, so that the waits overlap."""
    free: Queue[Place] = Queue()

    def run(walk: Walk, variant: int, engine: str) -> list[str]:
        place = free.get()
        try:
            return take(place, walk, variant, engine, wait_s=WAIT_S)
        finally:
            free.put(place)

    with ExitStack() as stack:
        places: dict[int, Place] = {}
        while len(places) < AT_ONCE:
            place = stack.enter_context(lab_place())
            places[place.port] = place
        for place in places.values():
            free.put(place)
        threads = stack.enter_context(ThreadPoolExecutor(AT_ONCE))
        runs = [
            threads.submit(run, walk, variant, engine)
            for walk in WALKS
            for variant in range(walk.variants)
            for engine in list_engines(walk)
        ]
        faults = [fault for one in runs for fault in one.result()]
    assert not faults, "\n\n".join(faults)
