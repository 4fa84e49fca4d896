"""Reads the tests' `pytest.mark.control` marks, which each name a threat and its defence.

A test with this mark is a control experiment: an attack fails, and the same attack succeeds once
that one defence is disabled.
"""

import ast
from dataclasses import dataclass
from pathlib import Path

from tests.harness.security.threat_rows import Place, parse_modules_containing


@dataclass(frozen=True, slots=True)
class Control:
    """A test marked `pytest.mark.control`, with its threat and the defence that it disables."""

    threat_id: str
    without: Place
    test: Place
    asserts: int
    """The test's number of assertions. It needs one with the mechanism and one without."""


def find_controls(tests: Path) -> list[Control]:
    """Return every use of `pytest.mark.control` in `tests`, sorted by threat id and test."""
    found = [
        control
        for path, module in parse_modules_containing("mark.control", tests)
        for control in find_controls_in(module, path.relative_to(tests.parent).as_posix())
    ]
    return sorted(
        found, key=lambda control: (control.threat_id, control.test.path, control.test.symbol or "")
    )


def find_controls_in(module: ast.Module, path: str) -> list[Control]:
    """Return every use of `pytest.mark.control` on the test functions of one module."""
    return [
        Control(row, _parse_place(without), Place(path, test.name), _count_assertions(test))
        for test in ast.walk(module)
        if isinstance(test, ast.FunctionDef | ast.AsyncFunctionDef) and test.name.startswith("test")
        for mark in test.decorator_list
        for row, without in [_parse_mark(mark)]
        if row
    ]


def _parse_mark(mark: ast.expr) -> tuple[str, str]:
    if not isinstance(mark, ast.Call) or ast.unparse(mark.func) != "pytest.mark.control":
        return "", ""
    texts = [ast.literal_eval(argument) for argument in mark.args]
    named = {keyword.arg: ast.literal_eval(keyword.value) for keyword in mark.keywords}
    if len(texts) != 1 or set(named) != {"without"}:
        raise ValueError(f"a control reads control(ROW, without=MECHANISM): {ast.unparse(mark)}")
    return str(texts[0]), str(named["without"])


def _parse_place(text: str) -> Place:
    path, _, symbol = text.partition("::")
    return Place(path, symbol or None)


def _count_assertions(test: ast.FunctionDef | ast.AsyncFunctionDef) -> int:
    asserts = sum(isinstance(node, ast.Assert) for node in ast.walk(test))
    raises = sum(
        isinstance(node, ast.Call) and ast.unparse(node.func) == "pytest.raises"
        for node in ast.walk(test)
    )
    helpers = sum(
        isinstance(node, ast.Call) and ast.unparse(node.func).startswith("assert_")
        for node in ast.walk(test)
    )
    return asserts + raises + helpers
