"""Tests that the lab's texts promise isolation between services only when run as root."""

import pytest

from strongroom.lab.machine.capabilities import Capabilities, Means
from strongroom.lab.runtime.stage import Lab
from strongroom.lab.runtime.storage import Storage
from strongroom.lab.scenarios import SCENARIOS, TOUR
from strongroom.lab.tasks.debrief import load_debrief
from strongroom.lab.tasks.registry import TASKS
from tests.harness.training.lessons import find_isolation_claims

WITH_ROOT = Capabilities(Means.KERNEL, why_no_delivery="", why_no_isolation="")
WITHOUT_ROOT = Capabilities(Means.SHARED, why_no_delivery="", why_no_isolation="no right to mount")


@pytest.mark.parametrize("engine", ["etcd", "sqlite"])
@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_no_lab_step_claims_that_services_are_isolated_when_run_as_a_non_root_user(
    scenario, engine
):
    steps = [*scenario.steps, *(step.sequel for step in scenario.steps if step.sequel)]
    lab = Lab(None, WITHOUT_ROOT, None, None, None)
    texts = [step.choose_text(WITHOUT_ROOT, Storage(engine)) for step in steps]
    questions = [step.question for step in steps if step.question]
    texts += [question.explanation for question in questions if question.can_be_shown(lab)]
    assert [text for text in texts if find_isolation_claims(text)] == []


def test_lab_tour_says_that_services_are_sandboxed_when_run_as_the_root_user() -> None:
    texts = [step.choose_text(WITH_ROOT, Storage()) for step in TOUR.steps]
    assert find_isolation_claims(" ".join(texts)) == ["sandbox"]


@pytest.mark.parametrize("task", TASKS, ids=lambda task: task.name)
def test_no_exercise_text_claims_that_services_are_isolated(task) -> None:
    """Services are isolated from each other only if the lab runs as root, but an exercise shows the
    same text to every user.
    """
    texts = [task.text, task.lesson, *load_debrief(task.name).sections.values()]
    texts += [text for step in task.steps for text in (step.text, *step.hints)]
    assert [text for text in texts if find_isolation_claims(text)] == []
