"""Every variant of each lab exercise rejects wrong answers, even after running for a minute."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from queue import Queue

import pytest

from strongroom.lab.tasks.registry import TASKS, task_named
from tests.harness.training.lab_place import LabSandbox, create_lab_sandbox
from tests.systems.training.task_answers import SOLUTION, SOLVED, WALKS, Walk, run_walk

CHEAP = [walk for walk in WALKS if not task_named(walk.task).managers and not walk.name]
COPIES = [walk for walk in WALKS if walk.task in {"move-it", "too-much"} and not walk.name]
WAIT_S = 60
AT_ONCE = 8


def test_sample_answers_include_a_wrong_and_a_right_answer_per_exercise() -> None:
    answers = [(walk.task, *answer) for walk in WALKS for answer in walk.answers]
    names = {task.name for task in TASKS}
    assert {task for task, _, verdict in answers if verdict != SOLVED} == names
    assert {task for task, typed, _ in answers if typed == SOLUTION} == names


@pytest.mark.parametrize(
    "walk",
    [*CHEAP, *(pytest.param(walk, marks=pytest.mark.needs_root) for walk in COPIES)],
    ids=lambda walk: walk.task,
)
def test_exercise_rejects_wrong_answers(walk: Walk) -> None:
    with create_lab_sandbox() as place:
        assert run_walk(place, walk, 0, "sqlite") == []


def list_engines(walk: Walk) -> tuple[str, ...]:
    managers = len(task_named(walk.task).managers)
    return ("sqlite", "etcd") if managers == 1 else ("etcd",)


@pytest.mark.needs_root
def test_every_exercise_is_graded_correctly_even_if_the_student_is_slow() -> None:
    """Students take time, so grading must still be correct after an exercise has run for a minute.
    Waiting for each variant in turn would be slow, so this single test runs the variants in
    parallel.
    """
    free: Queue[LabSandbox] = Queue()

    def run(walk: Walk, variant: int, engine: str) -> list[str]:
        place = free.get()
        try:
            return run_walk(place, walk, variant, engine, wait_s=WAIT_S)
        finally:
            free.put(place)

    with ExitStack() as stack:
        places: dict[int, LabSandbox] = {}
        while len(places) < AT_ONCE:
            place = stack.enter_context(create_lab_sandbox())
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
        faults = [fault for walk in runs for fault in walk.result()]
    assert not faults, "\n\n".join(faults)
