"""A simulated cluster whose secret `db` is rotated through an in-memory hook."""

import asyncio
import time

import pytest

from strongroom.cluster.hook.hooks import Hooks
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.fakes.hooks import CredentialIssuer
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster
from tests.harness.simulation.user import ShellUser

HOUR_S = 3_600.0
PERIOD_S = 8 * HOUR_S


class HookedCluster:
    """A cluster whose service `web` uses the secret `db`, which a hook rotates every `PERIOD_S`."""

    def __init__(self, cluster, party):
        self.cluster, self.party, self.node = cluster, party, cluster.agents[0]
        self.admin = ShellUser(open_admin_shell(cluster, InProcessCommandLine))
        party.accepted.add(b"first")
        schedule = f"--generate password --hook party --rotate-every {PERIOD_S:.0f}s"
        self.admin.run_ok(f"secret create db - {schedule}", b"first")
        self.admin.run_ok("service create web --secret db --constraint node.name==n1")

    def wait(self, seconds):
        self.cluster.members.loop.run_until_complete(asyncio.sleep(seconds))

    def skip(self, seconds):
        """Advance the date by `seconds`, and wait for any due secret rotation to finish or fail."""
        self.cluster.members.clock.move_calendar(seconds)
        self.wait(120)

    def logs_in(self):
        return self.node.read("web", "db") in self.party.accepted

    def findings(self):
        return {item["code"]: item for item in self.admin.shell.json("status")["findings"]}


@pytest.fixture
def site(monkeypatch):
    party = CredentialIssuer()
    # The simulation does not wait for child processes, so the third party is in memory.
    for method in ("check", "find_kind", "listed", "call", "test"):
        monkeypatch.setattr(Hooks, method, getattr(party, method))
    # OpenSSL reads the real date, so the calendar can move by up to these hours.
    with simulated_cluster(agents=1, start_s=time.time() - 20 * HOUR_S) as cluster:
        yield HookedCluster(cluster, party)
