"""Patches that plant bugs to validate the randomised tests still apply, and take effect."""

import subprocess

import pytest

from tests.harness.security.planted import ROOT, find_stale_replacements, plant_tree
from tests.search.node_model.planted import BUGS as NODE_BUGS
from tests.search.simulation.planted import BUGS as SIMULATED_BUGS
from tests.search.stories.planted import BUGS

PRINT_SOURCE = (
    "import importlib, inspect, sys\n"
    "for name in sys.argv[1:]: print(inspect.getsource(importlib.import_module(name)))"
)


@pytest.mark.parametrize("name", BUGS | SIMULATED_BUGS | NODE_BUGS)
def test_patch_for_each_planted_bug_still_applies_to_the_source(name):
    """If this fails, update the bug's patch, and rerun its randomised test with ARGS=NAME."""
    assert find_stale_replacements((BUGS | SIMULATED_BUGS | NODE_BUGS)[name].edits) == []


def test_interpreter_of_a_patched_source_copy_imports_the_patched_modules(tmp_path):
    edits = [edit for bug in BUGS.values() for edit in bug.edits]
    python = plant_tree(edits, tmp_path)
    files = sorted({file for file, _, _ in edits})
    modules = [f"strongroom.{file.removesuffix('.py').replace('/', '.')}" for file in files]
    loaded = subprocess.check_output([python, "-c", PRINT_SOURCE, *modules], cwd="/", text=True)
    for file in files:
        assert (tmp_path / file).read_text() in loaded
        assert (ROOT / file).read_text() not in loaded
