"""Checks that exit codes, `status`, listings and the web UI agree on whether a change worked.

Each of these reports could pass its own tests and still contradict the others. So each test case
changes a service under one injected failure ("trouble"), and compares all reports with the real
state of the service's program. That program works with the secret value `OLD`; with any other, it
fails as the test case specifies. The expected results are those of
docs/how-to/services.md#did-the-change-work.
"""

import itertools
import os
import re
import shlex
import threading
import time
from argparse import Namespace
from collections import Counter
from typing import NamedTuple
from unittest import mock

from strongroom.cluster.client.connection import connect
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.views import services as page
from tests.harness.clusters.running import wait_until

OLD, NEW = "old", "new"
CHANGES = {
    "rotate": "secret rotate {0}-v new",
    "hook": "secret rotate {0}-v --generate",
    "urgent": "secret rotate {0}-v new --overlap 0s",
    "urgent-hook": "secret rotate {0}-v --generate --overlap 0s",
    "config": "service update {0} --config-add source={0}-new,target=V",
    "update": "service update {0} --secret-add source={0}-new,target=V",
    "secret-rollback": "secret rollback {0}-v",
    "service-rollback": "service rollback {0}",
    "rollout-rollback": "rollout rollback {1}",
    "import": "secret import new.env --service {0} --rotate",
}
CRASH_AFTER_S = {"crash": 0.5, "late-crash": 7.0}
UNDELIVERED = ("node-down", "no-node")
TROUBLES = ("none", *CRASH_AFTER_S, "check-fails", *UNDELIVERED, "certificate")
CHECKS = ("unchecked", "process", "command")
_OF_SERVICE = ("config", "update", "service-rollback")
_REPEATABLE = ("rotate", "urgent", "config", "update", "import")
_ENVIRONMENT = threading.Lock()


class Row(NamedTuple):
    change: str
    trouble: str
    check: str

    def __str__(self):
        return " ".join(self)

    @property
    def applies(self):
        if self.trouble == "check-fails":
            return self.check != "unchecked"
        # That command needs a rollout that a task keeps open.
        return not (self.change == "rollout-rollback" and self.trouble in UNDELIVERED)

    @property
    def exit_code(self):
        match self.trouble:
            case "late-crash" if self.check == "command":
                return 0  # a command check that passes is the proof
            case "check-fails" if self.change in {"secret-rollback", "service-rollback"}:
                return 0  # with a warning
            case "crash" | "late-crash" | "check-fails":
                return 6
            case "node-down":
                return 4
            case "no-node" if self.change in _OF_SERVICE:
                return 4
        return 0


ROWS = [
    row
    for row in itertools.starmap(Row, itertools.product(CHANGES, TROUBLES, CHECKS))
    if row.applies
]


class Views(NamedTuple):
    findings: set[str]
    """The findings of `status` as `LEVEL CODE`, except a failed health check caused by a crash."""
    tasks: str
    """The task count that `service ls` shows."""
    states: list[str]
    """The task states that `service ps` shows."""
    badges: list[tuple[str, str]]
    """The text and colour class of each task's badge in the web UI."""


def build_expected_views(row):
    state = "files_in_place" if row.check == "unchecked" else "healthy"
    lacks, failing = {"unhealthy service_lacks_tasks"}, "1/1 (1 failing)"
    crashed = {"unhealthy program_outdated"}, failing, "restart_failed", "bad"
    findings, tasks, state, tone = {
        "none": (set(), "1/1", state, "good"),
        "crash": crashed,
        "late-crash": crashed,
        "check-fails": ({"unhealthy service_failing"}, failing, "unhealthy", "bad"),
        "node-down": (lacks, "0/1 (1 failing)", "node_down", "bad"),
        "no-node": (lacks, "0/1", None, None),
        "certificate": ({"weak certificate_invalid"}, "1/1", "certificate_invalid", "warn"),
    }[row.trouble]
    states = [state] if state else []
    return Views(findings, tasks, states, [(name.replace("_", " "), tone) for name in states])


class ChangeTrial:
    """Tests how one change to a service is reported under one injected failure.

    Subclasses supply the service's program, and the server that the rotation hook updates.
    """

    def __init__(self, row, shell, agent, name):
        self.row, self.shell, self.agent, self.name = row, shell, agent, name
        self._rollout = ""
        for value in (OLD, NEW):
            (shell.home / value).write_text(value)
            (shell.home / f"{value}.env").write_text(f"V={value}\n")

    def start_program(self):
        raise NotImplementedError

    def ask_program(self):
        """Return which secret value the service's program uses: `OLD` or `NEW`.

        Returns "crashed" instead if the program has crashed, or "ill" if it is unhealthy.
        """
        raise NotImplementedError

    def invalidate_certificate(self):
        raise NotImplementedError

    def is_old_value_revoked(self):
        raise NotImplementedError

    def get_check_command(self):
        return "/bin/true"

    def run(self, line):
        return self.shell.run(*shlex.split(line.format(self.name, self._rollout)))

    def run_ok(self, line):
        done = self.run(line)
        assert done.code == 0, (line, done)
        return done.stdout

    def prepare(self):
        """Create the service under test, and start its program with the secret value `OLD`."""
        change, kind = self.row.change, "config" if self.row.change == "config" else "secret"
        goes_back = change in {"secret-rollback", "rollout-rollback"}
        if change == "import":
            self.run_ok("secret import old.env --prefix {0}-")
        else:
            hook = " --generate password --hook party" if "hook" in change else ""
            self.run_ok(f"{kind} create {{0}}-v {NEW if goes_back else OLD}{hook}")
        if change in _OF_SERVICE:
            self.run_ok(f"{kind} create {{0}}-new new")
        source = "new" if change == "service-rollback" else "v"
        flags = {
            "unchecked": "",
            "process": "--health-process",
            "command": f"--health-cmd {shlex.quote(self.get_check_command())}",
        }[self.row.check]
        flags += " --certificate" if self.row.trouble == "certificate" else ""
        self.run_ok(
            f"service create {{0}} --{kind} source={{0}}-{source},target=V {flags} "
            f"--constraint node.name=={self.agent.name}"
        )
        if change == "service-rollback":
            self.run_ok("service update {0} --secret-add source={0}-v,target=V --detach")
        elif goes_back:
            monitor = ("--monitor", "1h") if change == "rollout-rollback" else ()
            words = "secret", "rotate", f"{self.name}-v", OLD, "--detach", *monitor
            self._rollout = self.shell.json(*words)["rollout"]
        wait_until(lambda: self.agent.read(self.name, "V") == OLD.encode(), "it has the old value")
        self.start_program()
        wait_until(lambda: self.ask_program() == OLD, "the program works")
        wait_until(lambda: self._list_tasks()[0]["health"] in {"", "healthy"}, "its check passes")

    def cause_trouble(self):
        match self.row.trouble:
            case "node-down":
                self.agent.stop()
                time.sleep(20)
            case "no-node":
                self.run_ok(f"node update {self.agent.name} --availability drain")
                wait_until(lambda: not self._list_tasks(), "the task has ended")
            case "certificate":
                self.invalidate_certificate()

    def judge(self):
        """Apply the change under test; assert that all reports match the program's real state."""
        row = self.row
        line = CHANGES[row.change] + (" --timeout 15s" if row.trouble in UNDELIVERED else "")
        self.done = done = self.run(line)
        if row.trouble in UNDELIVERED:
            assert self.ask_program() != NEW
        else:
            truth = {"none": NEW, "certificate": NEW, "check-fails": "ill"}.get(
                row.trouble, "crashed"
            )
            wait_until(lambda: self.ask_program() == truth, f"the program says {truth}")
        assert done.code == row.exit_code, ("exit code", row, done)
        self._check_message(done)
        self._await_views(build_expected_views(row))
        if row.change in _REPEATABLE:
            again = self.run(line)
            code = 6 if row.trouble in CRASH_AFTER_S else row.exit_code
            assert again.code == code, ("retry", row, again)
        if row.change == "hook" and row.exit_code:
            assert not self.is_old_value_revoked(), ("revocation", row)

    def _check_message(self, done):
        row = self.row
        assert "not yet proven" not in done.stderr, (row, done)
        if row.trouble == "check-fails" and not done.code:
            assert "health check fails" in done.stderr, ("warning", row, done)
        if row.trouble in CRASH_AFTER_S and done.code:
            assert "`strongroom " in done.stderr, ("repair", row, done)
            if "urgent" in row.change or "rollback" in row.change:
                assert not re.search(r"`strongroom \w+ rollback", done.stderr), (
                    "repair",
                    row,
                    done,
                )
        if "rollback" in row.change and done.code == 6:
            assert "do not repeat" in done.stderr, ("repair", row, done)

    def _await_views(self, expected):
        end_s = time.monotonic() + 20
        while (views := self._read_views()) != expected and time.monotonic() < end_s:
            time.sleep(2)
        assert views == expected, ("views", self.row, views)
        if self.row.trouble == "node-down":
            assert self._list_tasks()[0]["health"] != "healthy"

    def _list_tasks(self):
        return [
            task for task in self.shell.json("service", "ps", self.name) if "placed_at" not in task
        ]

    def _read_views(self):
        findings = {
            f"{finding['level']} {finding['code']}"
            for finding in self.shell.json("status")["findings"]
            if finding["objects"][:1] == [{"kind": "service", "name": self.name}]
        }
        if self.row.trouble in CRASH_AFTER_S and self.row.check != "unchecked":
            findings.discard("unhealthy service_failing")
        tasks = re.search(rf"^{self.name} +(.+?)  ", self.run_ok("service ls"), re.MULTILINE)[1]
        with _ENVIRONMENT, mock.patch.dict(os.environ, self.shell.env):
            client = PageClient(connect(Namespace(context=None)))
        badges = [row[1:] for row in page.detail(client, None, {"name": self.name})["tasks"]]
        return Views(findings, tasks, [task.get("state") for task in self._list_tasks()], badges)


def fetch_metrics(cluster):
    return cluster.call("GET", "/metrics").body["value"].decode()


def monitoring_agrees(cluster, shell):
    """Return whether the metrics and `status --check` match the problems that `status` lists."""
    listed = Counter((item["code"], item["level"]) for item in shell.json("status")["findings"])
    samples = re.findall(
        r'strongroom_findings{code="(\w+)",level="(\w+)"} (\d+)', fetch_metrics(cluster)
    )
    counted = {(code, level): int(count) for code, level, count in samples}
    is_unhealthy = any(level == "unhealthy" for _, level in listed)
    return counted == listed and shell.run("status", "--check").code == int(is_unhealthy)
