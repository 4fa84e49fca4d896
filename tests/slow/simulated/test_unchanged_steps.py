"""A deployment step that stores nothing fails only for a crash that its own change caused.

A script under `set -e` must get past its unchanged steps to reach the one with the correction.
"""

import itertools
import json
import time

import pytest

from strongroom.cluster.control.rules.rollouts import rollouts
from tests.harness.simulation.trials import prepare

__all__ = ["prepare"]

STEPS = {
    "rotates": "secret import new.env --service web --rotate",
    "attaches": "secret import added.env --service web --rotate",
    "adds": "service update web --config-add extra",
    "removes": "service update web --secret source=web-v,target=V",
    "scales": "service update web --replicas 1",
}
PAIRS = [
    (good, bad)
    for good, bad in itertools.permutations(STEPS, 2)
    if bad != "scales" and {good, bad} != {"attaches", "removes"}  # these two undo each other
]
IN_GATE = {("scales", "attaches"), ("adds", "rotates"), ("rotates", "removes"), ("rotates", "adds")}


def deploy(prepare, check):
    trial = prepare(f"import none {check}")
    (trial.shell.home / "added.env").write_text("ADDED=value\n")
    trial.run_ok("config create extra new")
    trial.run_ok("secret create spare new")
    trial.run_ok("service update web --secret-add spare")
    trial.program.crash_after_s = 0.5
    return trial


def crash_with(trial, line):
    time.sleep(15)
    trial.program.crashes_with = lambda _value: True
    assert trial.run(line).code == 6
    time.sleep(3)


def assert_only_warns(trial, line):
    done = trial.run(line)
    assert done.code == 0, done
    assert "another change" in done.stderr


@pytest.mark.parametrize("check", ["unchecked", "process"])
@pytest.mark.parametrize(
    ("good", "bad"),
    [pytest.param(*pair, marks=() if pair in IN_GATE else pytest.mark.long) for pair in PAIRS],
)
def test_only_the_step_that_crashed_the_program_fails_again(prepare, good, bad, check):
    trial = deploy(prepare, check)
    trial.run_ok(STEPS[good])
    crash_with(trial, STEPS[bad])
    assert_only_warns(trial, STEPS[good])
    retry = trial.run(STEPS[bad])
    assert retry.code == 6
    assert "--detach" in retry.stderr


@pytest.mark.parametrize(
    ("bad", "good", "check"),
    [
        ("rotates", "adds", "unchecked"),
        ("rotates", "adds", "command"),
        ("adds", "rotates", "process"),
        ("adds", "rotates", "unchecked"),
    ],
)
def test_step_that_was_stored_after_the_crash_only_warns_when_repeated(prepare, bad, good, check):
    trial = deploy(prepare, check)
    crash_with(trial, STEPS[bad])
    crash_with(trial, STEPS[good])
    assert_only_warns(trial, STEPS[good])
    assert trial.run(STEPS[bad]).code == 6


def test_status_advises_undoing_an_update_that_crashed_before_a_rotation(prepare):
    trial = deploy(prepare, "unchecked")
    crash_with(trial, STEPS["adds"])
    (trial.shell.home / "other").write_text("other")
    for value in ("new", "other"):
        done = trial.run(f"secret rotate web-v {value}")
        assert done.code == 6
        assert "secret rollback" not in done.stderr
    findings = json.loads(trial.run("status --format json").stdout)["findings"]
    commands = {fix["command"] for finding in findings for fix in finding.get("fixes", ())}
    assert {line for line in commands if "rollback" in line} == {"strongroom service rollback web"}


def test_rotation_after_the_repair_of_an_update_is_blamed_for_its_own_crash(prepare):
    trial = deploy(prepare, "unchecked")
    crash_with(trial, STEPS["adds"])
    crash_with(trial, "secret rotate spare old")
    trial.program.crashes_with = lambda _value: False
    trial.run_ok("service rollback web")
    crash_with(trial, STEPS["rotates"])
    assert trial.run(STEPS["rotates"]).code == 6


def test_import_without_a_service_only_warns_of_the_update_that_attached_its_secret(prepare):
    trial = deploy(prepare, "unchecked")
    line = "secret import values.env --rotate --keep-names --timeout 2m"
    values = trial.shell.home / "values.env"
    for value in ("first", "second"):
        values.write_text(f"spare={value}\ntoken=first\n")
        trial.run_ok(line)
    update = "service update web --secret-add token --config-add extra"
    crash_with(trial, update)
    trial.run_ok(line)
    assert trial.run(update).code == 6


def test_second_wrong_value_does_not_shift_the_blame_to_a_step_in_between(prepare):
    trial = deploy(prepare, "process")
    for line in ("secret rotate web-v added.env", STEPS["adds"], STEPS["rotates"]):
        crash_with(trial, line)
    assert_only_warns(trial, STEPS["adds"])
    assert trial.run(STEPS["rotates"]).code == 6


def test_rollout_that_stayed_paused_after_a_repair_does_not_excuse_a_new_crash(prepare):
    trial = deploy(prepare, "process")
    crash_with(trial, STEPS["adds"])
    trial.program.crashes_with = lambda _value: False
    trial.run_ok("secret rotate spare old")
    crash_with(trial, STEPS["rotates"])
    assert trial.run(STEPS["rotates"]).code == 6


def test_paused_step_fails_while_it_withholds_its_change_from_a_node(prepare):
    trial = deploy(prepare, "unchecked")
    trial.cluster.add_agent().stop()
    trial.run_ok("service create other --secret web-v --constraint node.name==n2 --detach")
    trial.run_ok("service update web --update-parallelism 1")
    time.sleep(30)
    crash_with(trial, STEPS["adds"])
    crash_with(trial, STEPS["rotates"])
    assert trial.run(STEPS["rotates"]).code == 6


def test_undelivered_step_exits_with_4_despite_the_crash_of_another_change(prepare):
    trial = deploy(prepare, "unchecked")
    crash_with(trial, STEPS["rotates"])
    trial.agent.stop()
    assert [trial.run(f"{STEPS['adds']} --timeout 5s").code for _ in range(2)] == [4, 4]


def test_changes_within_one_second_are_told_apart_after_their_rollouts_are_deleted(
    prepare, monkeypatch
):
    monkeypatch.setattr(rollouts, "MAX_FINISHED_ROLLOUTS", 1)
    trial = deploy(prepare, "unchecked")
    trial.program.crashes_with = lambda value: value == "new"
    trial.run_ok(f"{STEPS['adds']} --detach")
    time.sleep(0.3)
    assert trial.run("secret rotate web-v new --overlap 0s").code == 6
    trial.run_ok("service create unrelated")
    time.sleep(31)
    assert_only_warns(trial, STEPS["adds"])
    assert trial.run(STEPS["rotates"]).code == 6


def test_retry_of_an_import_that_changed_only_a_template_fails(prepare):
    trial = deploy(prepare, "unchecked")
    line, file = "secret import url.env --service web --rotate --templates", "url.env"
    (trial.shell.home / file).write_text("A=first\nB=second\nURL=redis://app:${A}@db\n")
    trial.run_ok(line)
    (trial.shell.home / file).write_text("A=first\nB=second\nURL=redis://app:${B}@db\n")
    crash_with(trial, line)
    assert_only_warns(trial, STEPS["scales"])
    assert trial.run(line).code == 6
