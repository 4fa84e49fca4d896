"""`make simulate` repeats a story exactly, and its planted bugs still fit the product."""

import re
import subprocess
import sys

import pytest

from tests.harness.planted import ROOT, stale_replacements
from tests.search.simulation.planted import BUGS


@pytest.mark.parametrize("name", BUGS)
def test_a_bug_can_be_planted(name):
    """Whoever changes these lines plants the bug again (`make simulate-planted ARGS=NAME`)."""
    assert stale_replacements(BUGS[name].edits) == []


def test_a_replay_repeats_every_event_at_the_same_simulated_time(tmp_path):
    steps = "fail_manager how=isolated; rotate_generated overlap=0s; repair_manager; evict; join"
    command = [sys.executable, "-m", "tests.search.simulation", "--seed", "1", "--replay", steps]
    runs = []
    for _ in range(2):
        subprocess.run([*command, "--output", tmp_path], cwd=ROOT, check=True)
        log = (tmp_path / "replay/cluster.log").read_text()
        runs.append(re.findall(r"^ *(\S+) (\S+) .*'event': '(.*)'", log, re.MULTILINE))
    assert len(runs[0]) > 100
    assert runs[0] == runs[1]
