"""The faults that the model of a node has shown stay fixed."""

import subprocess
import sys

import pytest

from tests.harness.security.planted import ROOT
from tests.search.node_model.regressions import STORIES


@pytest.mark.needs_root
def test_the_node_matches_its_model_where_it_once_did_not():
    command = [sys.executable, "-m", "tests.search.node_model", "--replay", *STORIES]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
