"""Every command is in the table that says what happens when the command is run twice."""

import ast

import pytest

from tests.harness.repetition import table
from tests.harness.repetition.judge import find_command, list_commands
from tests.harness.repetition.rows import Row


def test_every_command_is_classified_exactly_once_by_what_happens_if_it_is_run_twice():
    scenes = (*table.SIMULATED.values(), *table.ON_PROCESSES.values())
    rows = {find_command(step.line) for scene in scenes for step in scene if isinstance(step, Row)}
    listed = [*rows, *table.ELSEWHERE, *table.KEEP_RUNNING, *table.CHANGE_NOTHING]
    assert sorted(listed) == sorted(list_commands()), "see tests/harness/repetition/table.py"


@pytest.mark.parametrize("command", table.ELSEWHERE)
def test_tests_listed_as_running_a_command_twice_really_run_it_twice(root, command):
    path, name = table.ELSEWHERE[command]
    module = ast.parse((root / "tests" / path).read_text())
    (test,) = (node for node in module.body if getattr(node, "name", "") == name)
    repeated = [
        ast.unparse(node.args[0])
        for node in ast.walk(test)
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "run_twice"
    ]
    assert any(command in line for line in repeated)
