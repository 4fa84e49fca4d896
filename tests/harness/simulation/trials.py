"""Runs the test cases of `clusters.verdicts` (did a change work?) on the simulated cluster."""

import contextlib
import subprocess
import time

import pytest

from strongroom.agent.programs.monitoring.health import Finding
from strongroom.agent.programs.monitoring.health_checks import HealthChecks
from strongroom.cluster.hook.hooks import Hooks
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.verdicts import CRASH_AFTER_S, NEW, OLD, ChangeTrial, Row
from tests.harness.fakes.hooks import CredentialIssuer
from tests.harness.simulation.network import MEMBER
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster
from tests.harness.simulation.programs import RestartedProgram


class SimulatedTrial(ChangeTrial):
    """A `ChangeTrial` on the simulated cluster, with a fake program, health check and hook."""

    def __init__(self, row, cluster, monkeypatch):
        super().__init__(
            row, open_admin_shell(cluster, InProcessCommandLine), cluster.agents[0], "web"
        )
        self.cluster, self.party, self.program = cluster, CredentialIssuer(), None
        self.party.accepted.add(OLD.encode())
        self.node_ahead_s = 0
        for method in ("check", "find_kind", "listed", "call", "test"):
            monkeypatch.setattr(Hooks, method, getattr(self.party, method))
        monkeypatch.setattr(HealthChecks, "_check", self._check)

    async def _check(self, _basis):
        return Finding(self.program is None or self.ask_program() in {OLD, NEW}, "")

    def start_program(self):
        service_id = self.shell.json("service", "inspect", self.name)["id"]
        file = self.agent.mount(self.name) / "V"
        self.program = RestartedProgram(self.agent.base / "run", service_id, file, lambda _: True)
        self.program.drain_s = 0.5
        if self.row.trouble in CRASH_AFTER_S:
            self.program.crash_after_s = CRASH_AFTER_S[self.row.trouble]
            self.program.crashes_with = lambda value: value != OLD
        self._running = self.cluster.members.loop.create_task(self.program.run())

    def stop_program(self):
        self._running.cancel()
        self.program.password = None
        for record in self.agent.base.glob("run/programs/*"):
            record.unlink()

    def ask_program(self):
        if self.program.password in {None, OLD}:
            return self.program.password or "crashed"
        return "ill" if self.row.trouble == "check-fails" else NEW

    def invalidate_certificate(self):
        clock, self.node_ahead_s = self.cluster.members.clock, 2 * 3_600
        true_s = clock.now_s
        clock.now_s = lambda: true_s() + self.node_ahead_s * (MEMBER.get() == self.agent.name)
        time.sleep(60)
        verify = ("openssl", "verify", "-attime", str(int(true_s() + self.node_ahead_s)))
        assert subprocess.call(
            (*verify, "-CAfile", "ca.crt", "tls.crt"), cwd=self.agent.mount("web")
        )

    def is_old_value_revoked(self):
        return OLD.encode() not in self.party.accepted


@pytest.fixture
def prepare(monkeypatch):
    """Yield a function that sets up a `SimulatedTrial` from a short text.

    The text's words name a change to a service, a failure to inject, and a kind of health check.
    """
    with contextlib.ExitStack() as stack:

        def prepare_row(text, managers=1):
            cluster = stack.enter_context(simulated_cluster(managers, agents=1))
            trial = SimulatedTrial(Row(*text.split()), cluster, monkeypatch)
            trial.prepare()
            trial.cause_trouble()
            return trial

        yield prepare_row
