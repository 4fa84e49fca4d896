"""Regression tests for bugs that were found by comparing a node with its reference model."""

import subprocess
import sys

import pytest

from tests.harness.security.planted import ROOT
from tests.search.node_model.regressions import STORIES


@pytest.mark.needs_root
def test_node_matches_its_reference_model_in_regression_scenarios():
    command = [sys.executable, "-m", "tests.search.node_model", "--replay", *STORIES]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
