"""Check that commands report a change's true outcome, using real programs and real time.

Each test case combines a change, a fault and a health check. The cases spend most of their time
waiting, so they share one cluster and run concurrently.
"""

import json
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from strongroom.agent.programs.restart import PROBATION_S
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import Process, empty_cluster, wait_until
from tests.harness.clusters.verdicts import (
    CHANGES,
    CRASH_AFTER_S,
    ChangeTrial,
    Row,
    monitoring_agrees,
)
from tests.harness.host.faketime import build_faketime_environment

pytestmark = [pytest.mark.long, pytest.mark.needs_root]

ROWS = (
    "rotate none process",
    "rotate check-fails command",
    "rotate certificate unchecked",
    "hook late-crash process",
    "urgent late-crash unchecked",
    "urgent-hook crash unchecked",
    "config crash process",
    "update late-crash process",
    "update late-crash command",
    "update node-down command",
    "secret-rollback late-crash unchecked",
    "service-rollback crash command",
    "service-rollback check-fails command",
    "import late-crash process",
)
AHEAD_S = 2 * 3_600


class RealTrial(ChangeTrial):
    launcher = ()

    def start_program(self):
        otherwise = "echo is ill" if self.row.trouble == "check-fails" else "echo is new"
        if self.row.trouble in CRASH_AFTER_S:
            otherwise = f"sleep {CRASH_AFTER_S[self.row.trouble]}; echo is crashed; exit 3"
        script = f"if grep -qx old /run/secrets/V; then echo is old; else {otherwise}; fi"
        argv = [
            self.agent.argv[0], "exec", "--run-dir", str(self.agent.run_dir), "--service",
            self.name, "--restart-on-change", "--", "sh", "-c", f"{script}; exec sleep 999",
        ]  # fmt: skip
        self.program = Process(
            self.name, [*self.launcher, *argv], self.shell.home / f"{self.name}.log", self.shell.env
        )
        self.program.start()

    def get_check_command(self):
        pattern = "old" if self.row.trouble == "check-fails" else "."
        return json.dumps(["/bin/grep", "-q", pattern, "/run/secrets/V"])

    def ask_program(self):
        states = [line[3:] for line in self.program.text().splitlines() if line.startswith("is ")]
        return states[-1] if states else ""

    def invalidate_certificate(self):
        (self.shell.home / "clock").write_text(f"+{AHEAD_S}")
        verify = ("openssl", "verify", "-attime", str(int(time.time() + AHEAD_S)))
        files = self.agent.mount(self.name)
        assert subprocess.call((*verify, "-CAfile", "ca.crt", "tls.crt"), cwd=files)

    def is_old_value_revoked(self):
        calls = (self.shell.home.parent / "calls").read_text().splitlines()
        own = [
            call
            for call in map(json.loads, filter(None, calls))
            if call["secret"] == f"{self.name}-v"
        ]
        assert own
        return any(call["action"] == "retire" for call in own)

    def finish(self):
        self.cause_trouble()
        self.judge()


@pytest.fixture(scope="module")
def cluster():
    with empty_cluster() as cluster:
        hook = cluster.base / "hooks/party"
        hook.parent.mkdir(mode=0o700)
        hook.write_text(f'#!/bin/sh\necho "$(cat)" >>{cluster.base}/calls\n')
        hook.chmod(0o700)
        cluster.manager_flags = ("--hook-directory", str(hook.parent))
        yield cluster.initialise()


@pytest.fixture(scope="module")
def results(cluster):
    shell, shared = open_admin_shell(cluster), cluster.add_agent()
    nodes = {"node-down": cluster.add_agent()}
    cluster.env = {**cluster.env, **build_faketime_environment(shell.home / "clock")}
    nodes["certificate"] = cluster.add_agent()
    with ExitStack() as programs:
        trials = []
        for number, row in enumerate(Row(*text.split()) for text in ROWS):
            trials.append(
                trial := RealTrial(row, shell, nodes.get(row.trouble, shared), f"s{number}")
            )
            trial.prepare()
            programs.callback(trial.program.stop)
        with ThreadPoolExecutor(len(ROWS)) as threads:
            finished = {str(trial.row): threads.submit(trial.finish) for trial in trials}
        yield finished


@pytest.mark.parametrize("row", ROWS)
def test_cli_correctly_reports_whether_an_application_works_after_a_rotation_or_update(
    results, row
):
    results[row].result()


@pytest.mark.usefixtures("results")
def test_metrics_count_the_same_problems_that_status_reports(cluster):
    shell = open_admin_shell(cluster)
    # The process check of a program that keeps crashing comes and goes, and the gauge is cached.
    shell.ok("service", "rm", *(f"s{n}" for n, row in enumerate(ROWS) if "crash process" in row))
    wait_until(lambda: monitoring_agrees(cluster, shell), "the gauge counts the findings", 70)


def test_retried_service_update_fails_while_the_application_is_still_down(
    cluster, request, tmp_path
):
    row, update = Row("update", "none", "unchecked"), CHANGES["update"]
    trial = RealTrial(row, open_admin_shell(cluster), cluster.add_agent(), "redeployed")
    trial.launcher = ("env", "--chdir", str(tmp_path))
    trial.prepare()
    request.addfinalizer(trial.program.stop)
    tmp_path.rmdir()

    assert trial.run(update).code == 6
    assert trial.program.child.wait() == 125
    assert "the current directory was deleted" in trial.program.text()
    time.sleep(PROBATION_S)
    assert trial.run(update).code == 6

    tmp_path.mkdir()
    trial.program.start()
    wait_until(lambda: trial.ask_program() == "new", "the program works")
    wait_until(lambda: trial.run(update).code == 0, "the retry succeeds")
