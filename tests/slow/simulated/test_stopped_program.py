"""A program has crashed with a new password, and stays stopped. Only a running one is a repair."""

import shutil
import time

import pytest

from strongroom.cluster.control.rules.rollouts import rollouts
from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clusters.running import wait_until
from tests.harness.clusters.verdicts import CHANGES
from tests.harness.documentation.advice import Advice
from tests.harness.simulation.trials import prepare

__all__ = ["prepare"]

ROTATE = CHANGES["hook"]


def crash_and_stop(trial):
    assert trial.run(CHANGES[trial.row.change]).code == 6
    trial.stop_program()
    time.sleep(2)
    return trial


def start_repaired(trial):
    trial.start_program()
    trial.program.crashes_with = lambda _value: False
    time.sleep(15)


def list_findings(trial):
    return {f"{item['level']} {item['code']}" for item in trial.shell.json("status")["findings"]}


@pytest.mark.parametrize("change", [ROTATE, "secret rollback web-v"])
def test_change_for_a_stopped_program_succeeds_with_a_warning_and_revokes_nothing_that_worked(
    prepare, monkeypatch, change
):
    monkeypatch.setattr(rollouts, "MAX_FINISHED_ROLLOUTS", 1)
    trial = crash_and_stop(prepare("hook crash unchecked"))
    assert "unhealthy program_outdated" in list_findings(trial)
    for line, limit_s in ((change, 33), (ROTATE, 2), ("service update web --replicas 1", 1)):
        began_s, done = time.monotonic(), trial.run(line)
        assert done.code == 0
        assert "nothing has run with this value" in done.stderr
        assert time.monotonic() - began_s < limit_s  # of simulated time
    trial.run_ok("service create newer")  # its rollout displaces the secret's from the history
    trial.agent.stop()
    trial.agent.start()
    time.sleep(40)
    trial.run_ok("status --check")
    assert {"weak program_not_run", "weak revocation_owed"} <= list_findings(trial)
    assert trial.party.accepted == {b"old", trial.agent.read("web", "V")}

    assert "start the program" in Advice(trial.shell, Code.PROGRAM_NOT_RUN).finding["step"]
    start_repaired(trial)
    assert trial.is_old_value_revoked()
    assert not {"weak program_not_run", "weak revocation_owed"} & list_findings(trial)


def test_corrected_import_succeeds_although_its_unchanged_value_was_part_of_the_crash(prepare):
    trial = prepare("import crash unchecked")
    (trial.shell.home / "old.env").write_text("V=old\nW=one\n")
    (trial.shell.home / "new.env").write_text("V=typo\nW=two\n")
    trial.run_ok("secret import old.env --service web")
    crash_and_stop(trial)
    (trial.shell.home / "new.env").write_text("V=old\nW=two\n")
    for _ in range(2):
        trial.run_ok(CHANGES["import"])


def test_retried_import_still_fails_after_the_rotation_of_another_secret(prepare):
    trial = prepare("import crash unchecked")
    trial.run_ok("secret create other old")
    trial.run_ok("service update web --secret-add other")
    crash_and_stop(trial).run_ok("secret rotate other new")
    assert trial.run(CHANGES["import"]).code == 6
    assert trial.run("status --check").code == 1


@pytest.mark.parametrize("end", ["node returns", "node reboots", "node is removed"])
def test_task_that_moves_away_from_the_node_of_its_crash_is_not_repaired(prepare, end):
    trial = prepare("hook crash unchecked")
    spare = trial.cluster.add_agent()
    trial.run_ok("service update web --constraint-rm node.name==n1")
    crash_and_stop(trial).agent.stop()
    wait_until(spare.mount("web").exists, "the task has moved", 300)
    time.sleep(5)
    assert "unhealthy rollout_paused" in list_findings(trial)
    trial.run_ok(ROTATE)
    time.sleep(5)
    assert not trial.is_old_value_revoked()
    if end == "node reboots":
        for volatile in ("secrets", "run"):
            shutil.rmtree(trial.agent.base / volatile)
            (trial.agent.base / volatile).mkdir(mode=0o700)
    if end != "node is removed":
        trial.agent.start()
        time.sleep(45)
        assert not trial.is_old_value_revoked()
        start_repaired(trial)
    else:
        trial.run_ok("node rm n1")
        time.sleep(5)
    assert trial.is_old_value_revoked()


def test_passing_command_check_is_a_repair(prepare):
    trial = crash_and_stop(prepare("hook crash command"))
    time.sleep(20)
    assert not trial.is_old_value_revoked()
    trial.program.password = "new"  # it runs again, but not under `exec`
    time.sleep(20)
    assert trial.is_old_value_revoked()


def test_paused_urgent_rotation_says_how_to_revoke_the_leaked_password(prepare):
    trial = prepare("urgent-hook check-fails command")
    revoke = "secret rotate web-v --generate --overlap 0s --update-failure-action continue"
    for report in (trial.run(CHANGES["urgent-hook"]).stderr, trial.run_ok("status")):
        assert "leaked password still works" in report
        assert revoke in report
    assert not trial.is_old_value_revoked()
    assert trial.run(revoke).code == 6
    assert trial.party.accepted == {trial.agent.read("web", "V")}


def test_rollback_awaits_no_proof_from_a_program_whose_node_is_down(prepare):
    trial = prepare("rotate none unchecked")
    trial.run_ok("secret rotate web-v new --detach")
    time.sleep(2)  # the restarted program is not yet proven
    trial.agent.stop()
    time.sleep(20)
    assert trial.run("secret rotate web-v old --timeout 1s").code == 4
    done = trial.run("secret rollback web-v --to 2")
    assert done.code == 0
    assert "not yet proven" not in done.stderr
    assert f"down: {trial.agent.name}" in done.stderr
