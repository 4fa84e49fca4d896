"""Tests that `make stories`, which runs command sequences on a cluster, finds a planted bug."""

import subprocess
import sys

import pytest

from tests.harness.security.planted import ROOT


@pytest.mark.needs_root
def test_scenario_runner_detects_a_planted_bug_and_prints_the_commands_that_triggered_it(tmp_path):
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
