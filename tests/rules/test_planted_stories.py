"""The planted bugs still fit the product, and the processes of a story run them."""

import subprocess
import sys

import pytest

from tests.harness.planted import ROOT, plant_tree, stale_replacements
from tests.search.stories.planted import BUGS

PRINT_SOURCE = (
    "import importlib, inspect, sys\n"
    "for name in sys.argv[1:]: print(inspect.getsource(importlib.import_module(name)))"
)


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_can_be_planted(name):
    """Whoever changes these lines plants the bug again (`make stories-planted ARGS=NAME`)."""
    assert stale_replacements(BUGS[name].edits) == []


def test_the_copy_imports_every_planted_module(tmp_path):
    edits = [edit for bug in BUGS.values() for edit in bug.edits]
    python = plant_tree(edits, tmp_path)
    files = sorted({file for file, _, _ in edits})
    modules = [f"strongroom.{file.removesuffix('.py').replace('/', '.')}" for file in files]
    loaded = subprocess.check_output([python, "-c", PRINT_SOURCE, *modules], cwd="/", text=True)
    for file in files:
        assert (tmp_path / file).read_text() in loaded
        assert (ROOT / file).read_text() not in loaded


@pytest.mark.needs_root
def test_a_story_fails_with_a_planted_bug_and_prints_its_commands(tmp_path):
    steps = "rotate_generated; rotate_generated"
    command = [
        sys.executable,
        "-m",
        "tests.search.stories",
        "--replay",
        steps,
        "--output",
        tmp_path,
    ]
    command += ["--plant", "earlier-rotation-reported"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 1, done.stderr
    assert done.stdout.count("strongroom secret rotate db --generate") == 2
    assert "VIOLATION false-success: exit code 0, but n1/web/db has the old value" in done.stdout
    assert (tmp_path / "replay/m1.log").exists()
