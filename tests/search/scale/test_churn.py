"""Runs the scale test on a small cluster with a fixed seed. `make scale` uses a large cluster."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

SIZE = "--agents 50 --secrets 500 --services 20 --minutes 0.3 --seed 11 --behind 90"


@pytest.mark.needs_root
def test_agents_have_correct_files_after_rotations_updates_restarts_and_drains(
    tmp_path: Path,
) -> None:
    if os.geteuid() != 0:
        pytest.skip("needs root: a fleet mounts a tmpfs")
    argv = [sys.executable, "-m", "tests.search.scale", *SIZE.split(), "--output", str(tmp_path)]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-20_000:]
    report = json.loads((tmp_path / "latest.json").read_text())
    assert report["files_judged"] >= 50 + 20 * 3 - 4  # a drained node has no files
    assert sum(report["changes"].values()) > 0
    assert "--seed 11" in report["replay"]
