"""A rotation's delays belong to their cause in `status`, and an operator's rollback ends them."""

import time

import pytest

from strongroom.cluster.protocol.finding_codes import Code
from tests.harness.clusters.verdicts import CHANGES
from tests.harness.documentation.advice import Advice, list_findings
from tests.harness.simulation.hooked import PERIOD_S, site
from tests.harness.simulation.trials import prepare

__all__ = ["prepare", "site"]  # fixtures

N1_IS_DOWN = {"code": "node_down", "objects": [{"kind": "node", "name": "n1"}]}


def list_problems(user, level="unhealthy"):
    return [line for line in user.run_ok("status").splitlines() if line.startswith(f"{level}: ")]


def test_scheduled_rotation_that_waits_for_a_dead_node_belongs_to_that_problem(site):
    site.node.stop()
    site.wait(60)
    site.skip(PERIOD_S * 1.2)
    assert site.findings()["rotation_overdue"]["cause"] == N1_IS_DOWN
    assert len(list_problems(site.admin)) == 1


def test_revocation_that_waits_for_a_dead_node_belongs_to_that_problem(site):
    site.cluster.add_agent()
    site.admin.run_ok("service create api --secret db --constraint node.name==n2")
    site.node.stop()
    site.wait(60)
    site.skip(PERIOD_S * 1.2)
    assert site.findings()["revocation_owed"]["cause"] == N1_IS_DOWN
    assert not [line for line in list_problems(site.admin, level="weak") if "revoked" in line]


@pytest.mark.parametrize("check", ["command", "unchecked"])
def test_failed_rotation_through_a_hook_is_one_problem_that_its_rollback_ends(prepare, check):
    trial = prepare(f"hook {'check-fails' if check == 'command' else 'crash'} {check}")
    assert trial.run("secret rotate web-v --generate").code == 6
    problems = [line for line in trial.run_ok("status").splitlines() if "web-v" in line]
    assert [line.partition(":")[0] for line in problems] == ["unhealthy"], problems
    Advice(trial.shell, Code.ROLLOUT_PAUSED).follow()
    time.sleep(30)
    assert trial.ask_program() == "old"
    trial.run_ok("status --check")


def test_status_check_passes_after_secret_rollback_has_ended_a_paused_rotation(prepare):
    trial = prepare("hook check-fails command")
    assert trial.run("secret rotate web-v --generate").code == 6
    trial.run_ok("secret rollback web-v")
    time.sleep(30)
    trial.run_ok("status --check")


def test_status_check_fails_after_a_rollback_that_no_operator_has_seen(prepare):
    trial = prepare("hook check-fails command")
    trial.run_ok("secret rotate web-v --generate --on-failure rollback --detach")
    time.sleep(120)
    assert trial.ask_program() == "old"
    assert list_findings(trial.shell, Code.ROTATION_FAILED)


@pytest.mark.parametrize("check", ["unchecked", "process"])
@pytest.mark.parametrize("change", ["rotate", "hook"])
def test_failed_rollback_is_one_problem_that_a_new_value_ends(prepare, change, check):
    trial = prepare(f"{change} crash {check}")
    trial.program.crashes_with = lambda _: True
    assert trial.run(CHANGES[change]).code == 6
    assert trial.run("secret rollback web-v --to 1").code == 6
    time.sleep(30)
    (problem,) = list_problems(trial)
    assert "secret web-v" in problem
    assert "rollback to version 1" in problem
    assert "`strongroom secret rotate web-v " in problem
    assert "secret rollback" not in problem
    trial.program.crashes_with = lambda value: value == "old"
    Advice(trial.shell, Code.PROGRAM_OUTDATED).follow(FILE="new")
    time.sleep(30)
    assert trial.ask_program() == "new"
    trial.run_ok("status --check")


@pytest.mark.parametrize("check", ["unchecked", "command"])
@pytest.mark.parametrize("change", ["secret-rollback", "rollout-rollback"])
def test_status_offers_the_repair_that_a_failed_rollback_has_named(prepare, change, check):
    trial = prepare(f"{change} crash {check}")
    done = trial.run(CHANGES[change])
    assert done.code == 6
    time.sleep(30)
    (repair,) = Advice(trial.shell, Code.PROGRAM_OUTDATED).finding["fixes"]
    assert f"`{repair['command']}`" in done.stderr
    assert len(list_problems(trial)) == 1


def test_failed_service_rollback_after_a_failed_update_is_repaired_by_another_file(prepare):
    trial = prepare("update crash unchecked")
    trial.program.crashes_with = lambda _: True
    assert trial.run(CHANGES["update"]).code == 6
    assert trial.run("service rollback web").code == 6
    time.sleep(30)
    trial.program.crashes_with = lambda value: value == "old"
    file = {"source=SECRET,target=FILE": "source=web-new,target=V"}
    advice = Advice(trial.shell, Code.PROGRAM_OUTDATED)
    assert "service update web" in advice.repairs[0]
    advice.follow(**file)
    advice.wait_until_gone()
    assert trial.ask_program() == "new"
