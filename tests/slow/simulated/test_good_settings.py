"""After any series of bad updates, the suggested rollback makes the program work again."""

import json
import re
import time

import pytest

from tests.harness.clusters.verdicts import OLD
from tests.harness.simulation.trials import prepare

__all__ = ["prepare"]

FIRST, SECOND = (f"service update web --secret-add source={name},target=V" for name in "ab")
ELSEWHERE = "service update web --timeout 5s --constraint node.name=="


def deploy(prepare, check="unchecked"):
    """Return a trial whose program crashes with the secrets `a` and `b`, and its good settings."""
    trial = prepare(f"update crash {check}")
    for name in "ab":
        (trial.shell.home / name).write_text(f"wrong {name}")
        trial.run_ok(f"secret create {name} {name}")
    time.sleep(15)
    return trial, inspect(trial)["spec"]


def inspect(trial):
    return trial.shell.json("service", "inspect", "web")


def list_suggested_rollbacks(trial):
    findings = json.loads(trial.run("status --format json").stdout)["findings"]
    commands = {fix["command"] for finding in findings for fix in finding.get("fixes", ())}
    return sorted(line.removeprefix("strongroom ") for line in commands if "rollback" in line)


def assert_works_with(trial, spec):
    time.sleep(15)
    assert inspect(trial)["spec"] == spec
    assert trial.ask_program() == OLD


@pytest.mark.parametrize(
    ("check", "lines"),
    [
        ("unchecked", (FIRST, SECOND)),
        ("process", (FIRST, SECOND)),
        ("unchecked", (f"{FIRST} --detach", f"{SECOND} --detach", FIRST)),
        ("unchecked", (FIRST, "service update web --label-add a=b", SECOND)),
        ("unchecked", (FIRST, "secret rotate a new", SECOND)),
        ("unchecked", (FIRST, f"{SECOND} --health-process")),
        ("unchecked", (FIRST, "service rollback web --detach", f"{SECOND} --detach", FIRST)),
        ("unchecked", (FIRST, "service update web --replicas 0", f"{SECOND} --replicas 1", FIRST)),
    ],
)
def test_suggested_rollback_repairs_the_program_after_several_bad_updates(prepare, check, lines):
    trial, good = deploy(prepare, check)
    for line in lines:
        trial.run(line)
    time.sleep(15)
    assert trial.ask_program() != OLD
    (rollback,) = list_suggested_rollbacks(trial)
    trial.run_ok(rollback)
    assert_works_with(trial, good)


def test_second_rollback_undoes_the_first_and_still_loses_no_good_settings(prepare):
    trial, good = deploy(prepare)
    assert trial.run(FIRST).code == 6
    done = trial.run(SECOND)
    assert done.code == 6
    bad = inspect(trial)["spec"]
    trial.run_ok(re.findall("`strongroom ([^`]+)`", done.stderr)[-1])
    assert_works_with(trial, good)
    assert trial.run("service rollback web").code == 6
    assert inspect(trial)["spec"] == bad
    assert trial.run(FIRST).code == 6
    trial.run_ok("service rollback web")
    assert_works_with(trial, good)


def test_automatic_rollback_skips_an_earlier_update_that_failed_without_a_policy(prepare):
    trial, good = deploy(prepare)
    assert trial.run(FIRST).code == 6
    assert trial.run(f"{SECOND} --health-process --update-failure-action rollback").code == 6
    assert_works_with(trial, good)


def test_rollback_returns_to_the_node_after_two_constraints_that_fit_none(prepare):
    trial, good = deploy(prepare)
    for node in ("n8", "n9"):
        assert trial.run(ELSEWHERE + node).code == 4
    trial.run_ok("service rollback web")
    assert_works_with(trial, good)


def test_update_that_repairs_is_watched_and_becomes_the_one_to_return_to(prepare):
    trial, _ = deploy(prepare)
    assert trial.run(FIRST).code == 6
    done = trial.run("service update web --secret source=web-v,target=V --logs")
    assert (done.code, trial.ask_program()) == (0, OLD)
    assert "to undo" not in done.stderr, "a rollback would undo both updates"
    repaired = inspect(trial)["spec"]
    assert trial.run(SECOND).code == 6
    trial.run_ok("service rollback web")
    assert_works_with(trial, repaired)


@pytest.mark.parametrize("check", ["unchecked", "process"])
def test_settings_stay_good_if_a_later_rotation_crashes_the_program(prepare, check):
    trial, _ = deploy(prepare, check)
    trial.run_ok("service update web --logs")
    good = inspect(trial)["spec"]
    time.sleep(1)
    assert trial.run("secret rotate web-v new").code == 6
    for line in (FIRST, SECOND):
        trial.run(line)
    assert inspect(trial)["previous_spec"] == good
