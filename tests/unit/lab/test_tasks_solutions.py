"""Tests the form of the exercises' solutions. tests/systems/training/test_tasks.py runs them."""

import re

import pytest

from strongroom.lab.tasks.registry import TASKS
from tests.harness.training.walkthroughs import find_missing_line, parse_solution

each_exercise = pytest.mark.parametrize("task", TASKS, ids=lambda task: task.name)


@each_exercise
def test_solution_shows_output(task) -> None:
    assert any(shown for step in parse_solution(task.solution) for _, shown in step.commands)


@each_exercise
def test_solution_revokes_by_number_as_the_exercise_says(task) -> None:
    assert not re.search(r"(?m)^third-party revoke$", task.solution)


@pytest.mark.parametrize("solution", ["ls\n", "# Why.\nls\n\nls\n", "# Why.\n#> output\n"])
def test_step_without_a_reason_or_a_command_is_refused(solution) -> None:
    with pytest.raises(ValueError, match="expected a comment"):
        parse_solution(solution)


@pytest.mark.parametrize(
    ("shown", "missing"),
    [
        (["1 ... revoked", "2 ..."], ""),
        (["2 ...", "1 ..."], "1 ..."),
        (["1 ... valid"], "1 ... valid"),
        (["revoked"], "revoked"),
    ],
)
def test_shown_output_must_match_whole_lines_in_order(shown, missing) -> None:
    assert find_missing_line(shown, "1   abc   revoked\n2   def   valid\n") == missing
