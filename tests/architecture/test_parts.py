"""Every test has a run: a part of `make test-all` selects it, and for most `.ci/run` does.

What a part selects is read from the commands that make would run for it. Each check plants one
test without a run, and must find exactly that one.
"""

import argparse
import ast
import json
import os
import re
import shlex
import subprocess
import sys
from collections import defaultdict

import pytest

pytestmark = pytest.mark.slow

NOT_IN_CI = {"extended", "new_docker"}
ALWAYS_IN_CI = (
    "tests/faults/test_seeded.py",
    "tests/containers/test_your_own_compose.py",
    "tests/containers/test_adopt.py",
    "tests/containers/test_year.py",
    "tests/containers/test_upgrade.py",
    "tests/release/test_commands.py",
)
COLLECT = """
import json, pathlib, sys, pytest

class Listing:
    def pytest_collection_finish(self, session):
        marks = {item.nodeid: [mark.name for mark in item.iter_markers()] for item in session.items}
        functions = [(item.location[0], item.originalname) for item in session.items]
        pathlib.Path(sys.argv[1]).write_text(json.dumps({"marks": marks, "functions": functions}))

sys.exit(pytest.main(["--collect-only", "-qq"], [Listing()]))
"""
ENGINE_VARIABLES = (
    "STRONGROOM_ENGINE_ROOT", "STRONGROOM_LAB", "STRONGROOM_MEMORY", "BASE_IMAGE", "DATABASE_IMAGE",
)  # fmt: skip


def run(root, *argv, **variables):
    of_this_run = {"PYTEST_ADDOPTS", "MAKEFLAGS", "ARGS"}
    inherited = {name: value for name, value in os.environ.items() if name not in of_this_run}
    done = subprocess.run(
        argv, cwd=root, env=inherited | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def listing(root, tmp_path_factory):
    """Return each test's marks by its id, and where its function is, also for container tests."""
    file = tmp_path_factory.mktemp("parts") / "tests.json"
    run(root, sys.executable, "-c", COLLECT, file, **dict.fromkeys(ENGINE_VARIABLES, "/none"))
    return json.loads(file.read_text())


def select_tests(command, collected):
    """Return the ids of the tests that a call of pytest runs."""
    parser = argparse.ArgumentParser()  # it refuses other options, which might deselect tests
    parser.add_argument("paths", nargs="*", default=["tests"])
    parser.add_argument("--ignore", action="append", default=[])
    parser.add_argument("-m", dest="marks", default="True")
    parser.add_argument("-n", "--dist")
    parser.add_argument("--no-loadscope-reorder", action="store_true")
    call = parser.parse_args(shlex.split(command.partition(" -m pytest")[2]))
    if "container_engine.sh" not in command:
        call.ignore.append("tests/containers")
    expression = compile(call.marks, "-m", "eval")

    def is_below(test, paths):
        return any(test.startswith((f"{path}/", f"{path}::")) for path in paths)

    return {
        test
        for test, marks in collected.items()
        if is_below(test, call.paths)
        and not is_below(test, call.ignore)
        and eval(expression, {}, defaultdict(bool, dict.fromkeys(marks, True)))  # noqa: S307  # ours
    }


def list_tests_of(root, targets, collected):
    commands = run(root, "make", "--dry-run", *targets).splitlines()
    return {
        test
        for command in commands
        if " -m pytest" in command
        for test in select_tests(command, collected)
    }


def list_defined_tests(root):
    return {
        (path.relative_to(root).as_posix(), node.name)
        for path in (root / "tests").rglob("*.py")
        for node in ast.walk(ast.parse(path.read_text()))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)
        and node.name.startswith("test_")
    }


def test_pytest_collects_every_test_function(root, listing):
    planted = ("tests/architecture/test_parts.py", "test_every_test_is_in_a_part")
    found = set(map(tuple, listing["functions"])) - {planted}
    assert list_defined_tests(root) - found == {planted}


def test_every_test_is_in_a_part(root, listing):
    planted = {"tests/planted/test_planted.py::test_in_a_new_folder": []}
    tests = listing["marks"] | planted
    parts = re.findall(r"^(part-[a-z0-9-]+):", (root / "tests/parts.mk").read_text(), re.MULTILINE)
    in_no_part = set(tests) - list_tests_of(root, parts, tests)
    assert in_no_part == set(planted), "change their marks, or a part in tests/parts.mk"


def test_ci_runs_every_test_that_is_not_exempt(root, listing):
    planted = {"tests/e2e/test_planted.py::test_in_another_file": ["slow", "alone"]}
    tests = listing["marks"] | planted
    targets = re.findall(r'"make ([a-z0-9-]+)"', (root / ".ci/run").read_text())
    in_ci = list_tests_of(root, targets, tests)
    expected = {test for test, marks in tests.items() if NOT_IN_CI.isdisjoint(marks)}
    assert expected - in_ci == set(planted)
    assert set(ALWAYS_IN_CI) - {test.partition("::")[0] for test in in_ci} == set()
