"""Exit codes, `status` and metrics report correctly whether a program works after a change.

Each test case combines a change, a fault and a health check. The pre-merge checks run a sample of
the cases.
"""

import json
import re
import subprocess
import time

import pytest

from strongroom.cluster.client.rollout_report import is_rollback
from strongroom.cluster.control.rules.rollouts import rollouts
from tests.harness.clusters.running import wait_until
from tests.harness.clusters.verdicts import CHANGES, ROWS, fetch_metrics, monitoring_agrees
from tests.harness.simulation.trials import prepare
from tests.harness.training.lab_place import REPOSITORY

__all__ = ["prepare"]

IN_GATE = {
    "rotate certificate unchecked",
    "hook late-crash process",
    "urgent crash command",
    "urgent-hook late-crash unchecked",
    "config no-node unchecked",
    "update node-down process",
    "update none process",
    "secret-rollback late-crash process",
    "service-rollback check-fails command",
    "rollout-rollback late-crash unchecked",
    "import check-fails command",
}


@pytest.mark.parametrize(
    "row",
    [pytest.param(row, marks=() if row in IN_GATE else pytest.mark.long) for row in map(str, ROWS)],
)
def test_cli_and_metrics_report_whether_a_rollout_broke_the_application(prepare, row):
    trial = prepare(row)
    trial.judge()
    assert monitoring_agrees(trial.cluster, trial.shell)
    newest, *earlier = (rollout["state"] for rollout in trial.shell.json("rollout", "ls"))
    if trial.done.code == 6:
        assert newest in {"failed", "paused"}
    assert "failed" not in earlier


def test_rollback_is_listed_as_failed_only_while_its_crash_lasts(prepare):
    trial = prepare("secret-rollback crash unchecked")
    assert trial.run(CHANGES["secret-rollback"]).code == 6
    trial.run_ok("service update web --label-add restarts=nothing")
    update, rollback, *_ = trial.shell.json("rollout", "ls")
    assert (update["state"], rollback["state"]) == ("finished", "failed")
    assert rollback["reason"] == "web on n1: the program failed after its restart"
    shown = trial.shell.json("rollout", "inspect", rollback["id"])
    assert [task["state"] for task in shown["targets"]] == ["failed"]
    assert trial.run(f"rollout wait {rollback['id']}").code == 6
    trial.program.crashes_with = lambda _value: False
    time.sleep(45)
    assert {rollout["state"] for rollout in trial.shell.json("rollout", "ls")} == {"finished"}
    trial.run_ok(f"rollout wait {rollback['id']}")


def test_rollback_to_a_higher_version_number_is_listed_as_a_rollback(prepare):
    trial = prepare("secret-rollback none unchecked")
    for _ in range(2):
        trial.run_ok(CHANGES["secret-rollback"])
    listed = [found for found in trial.shell.json("rollout", "ls") if found["what"] == "rotate"]
    kinds = [(rollout["version"], is_rollback(rollout)) for rollout in listed]
    assert kinds == [(2, True), (1, True), (2, False)]


def time_command(trial, line):
    began_s = time.monotonic()
    return trial.run(line), time.monotonic() - began_s


@pytest.mark.parametrize(
    "row", ["rotate none process", "hook none process", "update none unchecked"]
)
def test_cli_only_warns_if_its_timeout_ends_while_it_watches_an_application_for_crashes(
    prepare, row
):
    trial = prepare(row)
    done, took_s = time_command(trial, f"{CHANGES[trial.row.change]} --timeout 6s")
    assert done.code == 0
    assert "not yet proven" in done.stderr
    assert took_s < 7
    assert not trial.is_old_value_revoked()
    time.sleep(10)
    assert trial.is_old_value_revoked() == (trial.row.change == "hook")


@pytest.mark.threat("T-198")
@pytest.mark.parametrize("change", ["hook", "urgent-hook"])
def test_only_urgent_rotation_revokes_the_old_password_before_the_application_is_stable(
    prepare, change
):
    trial = prepare(f"{change} none process")
    trial.run_ok(f"{CHANGES[change]} --detach")
    time.sleep(6)
    assert trial.is_old_value_revoked() == (change == "urgent-hook")


@pytest.mark.long
@pytest.mark.parametrize(
    "change", ["update", "urgent", "urgent-hook", "secret-rollback", "service-rollback"]
)
def test_fix_suggested_after_a_crash_makes_the_program_run_again(prepare, change):
    trial = prepare(f"{change} crash unchecked")
    done = trial.run(CHANGES[change])
    assert done.code == 6
    assert "secret rollback" not in trial.run_ok("status --format json")
    bad = trial.agent.read("web", "V").decode()
    trial.program.crashes_with = lambda value: value == bad
    repair = re.findall("`strongroom ([^`]+)`", done.stderr)[-1]
    # After an urgent rotation, the old value counts as leaked.
    (trial.shell.home / "other").write_text("other")
    trial.run_ok(repair.replace("SECRET,target=FILE", "web-v,target=V").replace("FILE", "other"))
    assert trial.ask_program() != "crashed"


@pytest.mark.long
def test_service_rollback_to_a_compromised_secret_is_not_suggested(prepare):
    trial = prepare("update crash unchecked")
    trial.cluster.add_agent()
    trial.run_ok("service create other --secret web-v --constraint node.name==n2")
    trial.run_ok("node evict n2 --rotate --detach")
    assert trial.shell.json("secret", "inspect", "web-v")["must_rotate"]
    done = trial.run(CHANGES["update"])
    assert done.code == 6
    assert "service rollback web" not in done.stderr + trial.run_ok("status --format json")


def test_repeated_service_update_fails_until_the_crashed_application_recovers(prepare, monkeypatch):
    monkeypatch.setattr(rollouts, "MAX_FINISHED_ROLLOUTS", 1)
    trial = prepare("update crash unchecked")
    trial.run_ok(f"{CHANGES['update']} --detach")
    wait_until(lambda: trial.ask_program() == "crashed", "the program has crashed")
    done, took_s = time_command(trial, "service update web --label-add restarts=nothing")
    assert done.code == 0
    assert took_s < 1
    trial.run_ok("secret rotate web-v new")
    time.sleep(31)
    assert [rollout["name"] for rollout in trial.shell.json("rollout", "ls")] == ["web-v"]
    assert trial.run(CHANGES["update"]).code == 6
    trial.run_ok(f"{CHANGES['update']} --detach")
    trial.program.crashes_with = lambda _value: False
    time.sleep(45)
    trial.run_ok(CHANGES["update"])
    trial.agent.stop()  # an unrelated trouble
    time.sleep(20)
    trial.run_ok(CHANGES["update"])


def test_rollback_that_restarts_no_program_does_not_wait_for_a_health_check(prepare):
    trial = prepare("rotate none unchecked")
    trial.run_ok("service create idle --secret web-v --health-process --health-interval 8s")
    trial.run_ok("secret create other new")
    trial.run_ok("service update idle --secret-add other")
    done, took_s = time_command(trial, "service rollback idle")
    assert done.code == 0
    assert "not yet proven" not in done.stderr
    assert took_s < 0.5


def test_reimporting_unchanged_secrets_does_not_wait_for_an_unrelated_offline_node(prepare):
    trial = prepare("import none unchecked")
    trial.run_ok(CHANGES["import"])
    trial.cluster.add_agent().stop()
    trial.run_ok("service create other --secret web-v --constraint node.name==n2 --detach")
    wait_until(lambda: trial.shell.json("service", "ps", "other"), "it is placed")
    done, took_s = time_command(trial, CHANGES["import"])
    assert done.code == 0
    assert took_s < 1


def test_secret_import_reports_a_crashed_application_unless_it_is_detached(prepare):
    trial = prepare("import late-crash unchecked")
    line = "secret import new.env --prefix web- --rotate"
    assert [trial.run(line + flag).code for flag in ("", " --detach", "")] == [6, 0, 6]


@pytest.mark.long
def test_secret_import_can_rotate_200_secrets_at_once(prepare):
    """Each rotation starts a rollout, and 200 rollouts are more than the rollout history keeps."""
    trial = prepare("import none unchecked")
    trial.program.drain_s = 28
    for value in ("old", "new"):
        names = ("V", *(f"K{number}" for number in range(199)))
        (trial.shell.home / "many.env").write_text("".join(f"{name}={value}\n" for name in names))
        output = trial.run_ok("secret import many.env --prefix web- --rotate --timeout 2m")
    assert output.count(" rotated") == 200
    assert trial.ask_program() == "new"
    assert len(trial.shell.json("rollout", "ls")) < 100


@pytest.mark.long
def test_every_manager_reports_an_invalid_certificate_while_a_nodes_clock_is_wrong(prepare):
    trial = prepare("rotate certificate unchecked", managers=3)

    def count_reports():
        sockets = (manager.admin_socket for manager in trial.cluster.managers)
        return sum(
            "invalid certificate" in trial.run_ok(f"status --admin-socket {path}")
            for path in sockets
        )

    assert count_reports() == 3
    trial.node_ahead_s = 0
    time.sleep(10)
    assert count_reports() == 0


def test_status_check_fails_for_a_locked_manager(prepare):
    trial = prepare("rotate none unchecked")
    (manager,) = trial.cluster.managers
    line = f"status --admin-socket {manager.admin_socket}"
    assert "weak: " in trial.run_ok(f"{line} --check")
    manager.stop()
    manager.start()
    assert trial.run(line).code == 0
    assert trial.run(f"{line} --check").code == 1


def test_following_advice_to_relabel_a_node_does_not_remove_secrets_already_on_the_node(prepare):
    trial = prepare("rotate none unchecked")
    trial.run_ok("node update n1 --label-add team=red")
    trial.run_ok("service update web --constraint node.labels.team==red")
    trial.run_ok("service create blue --constraint node.labels.team==blue --detach")
    advice = re.search("`strongroom ([^`]+)`", trial.run_ok("service ps blue"))[1]
    assert "web" in trial.run_ok(advice.replace("NODE", "n1"))
    time.sleep(3)
    assert trial.agent.read("web", "V")
    refusal = trial.run("service update web --secret-rm absent").stderr
    trial.run_ok(re.search("`strongroom ([^`]+)`", refusal)[1])


@pytest.mark.long
@pytest.mark.parametrize(
    ("row", "codes"),
    [
        ("rotate none command", []),
        ("secret-rollback check-fails command", ["service_failing"]),
        ("rotate crash unchecked", []),  # other alerts cover it
    ],
)
def test_catch_all_prometheus_alert_fires_for_problems_that_have_no_specific_alert(
    prepare, row, codes
):
    promtool = REPOSITORY / ".tools/prometheus/usr/bin/promtool"
    if not promtool.exists():
        pytest.skip("no Prometheus; run `make test-tools`")
    trial = prepare(row)
    trial.run(CHANGES[trial.row.change])
    samples = re.findall(r"^(strongroom_\S+) ([\d.]+)$", fetch_metrics(trial.cluster), re.MULTILINE)
    query = {
        "expr": 'count by (code) (ALERTS{alertname="StrongroomProblem",alertstate="firing"})',
        "eval_time": "6m",
        "exp_samples": [{"labels": f'{{code="{code}"}}', "value": 1} for code in codes],
    }
    series = [{"series": name, "values": f"{value}+0x7"} for name, value in samples]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [query]}
    rules = REPOSITORY / "docs/how-to/alerts/strongroom.rules.yml"
    file = trial.shell.home / "alerts.json"
    file.write_text(json.dumps({"rule_files": [str(rules)], "tests": [test]}))
    assert subprocess.call([promtool, "test", "rules", file]) == 0
