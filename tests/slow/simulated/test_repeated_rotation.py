"""`secret rotate` with the current value reports how that value fares, and hides no failure."""

import json
import sys
import time

import pytest

from strongroom.cluster.client import credentials
from tests.harness.simulation.trials import prepare

__all__ = ["prepare"]

ROTATE = "secret rotate web-v new"


def list_versions(trial):
    return [row["number"] for row in trial.shell.json("secret", "inspect", "web-v")["versions"]]


@pytest.mark.parametrize("owner_decides", [False, True])
def test_retry_fails_as_long_as_the_program_does(prepare, owner_decides):
    trial = prepare("rotate none unchecked")
    if owner_decides:
        trial.run_ok("secret update web-v --owner-decides")
    trial.program.crash_after_s = 0.5
    trial.program.crashes_with = lambda value: value == "new"
    assert [trial.run(ROTATE).code for _ in range(3)] == [6, 6, 6]
    assert trial.run(f"{ROTATE} --detach").code == 0
    assert list_versions(trial) == [1, 2]

    trial.program.crashes_with = lambda _value: False
    time.sleep(120)
    assert trial.ask_program() == "new"
    assert json.loads(trial.run_ok(f"{ROTATE} --format json"))["unchanged"]


def test_import_of_a_value_that_was_typed_adds_no_version_and_reports_its_failure(prepare):
    trial = prepare("rotate none unchecked")
    trial.program.crash_after_s = 0.5
    trial.program.crashes_with = lambda value: value == "new"
    assert trial.run(ROTATE).code == 6
    done = trial.run("secret import new.env --prefix web- --rotate --timeout 1m --format json")
    assert done.code == 6
    assert [row["result"] for row in json.loads(done.stdout)] == ["unchanged"]
    assert list_versions(trial) == [1, 2]


def test_secret_with_a_hook_is_refused_before_the_prompt(prepare, monkeypatch):
    trial = prepare("hook none unchecked")
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(credentials, "_prompt", lambda *_: pytest.fail("it has prompted"))
    _, errors = trial.shell.run_on_terminal("secret rotate web-v")
    assert "secret rotate web-v --generate" in errors
