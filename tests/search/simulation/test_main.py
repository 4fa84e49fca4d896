"""Tests that `make simulate` replays steps deterministically, and saves its observations."""

import re
import subprocess
import sys

from tests.harness.security.planted import ROOT
from tests.search.stories import again, promises


def test_replay_repeats_every_event_at_the_same_simulated_time(tmp_path):
    steps = "fail_manager how=isolated; rotate_generated overlap=0s; repair_manager; evict; join"
    command = [sys.executable, "-m", "tests.search.simulation", "--seed", "1", "--replay", steps]
    runs = []
    for _ in range(2):
        subprocess.run([*command, "--output", tmp_path], cwd=ROOT, check=True)
        log = (tmp_path / "replay/cluster.log").read_text()
        runs.append(re.findall(r"^ *(\S+) (\S+) .*'event': '(.*)'", log, re.MULTILINE))
    assert len(runs[0]) > 100
    assert runs[0] == runs[1]


def test_saved_simulation_can_be_judged_again_with_changed_checks(tmp_path, monkeypatch, capsys):
    command = [sys.executable, "-m", "tests.search.simulation", "--output", tmp_path]
    command += ["--plant", "last-member-stays", "--replay", "toggle_member", "--patience", "2"]
    assert subprocess.run(command, cwd=ROOT, check=False).returncode == 1
    saved = [str(tmp_path / "replay/observations.pickle")]
    assert again.main(saved) == 1
    assert "VIOLATION wrong-access" in capsys.readouterr().out
    monkeypatch.setattr(promises, "_check_access", lambda _model, _seen: [])
    assert again.main(saved) == 0
