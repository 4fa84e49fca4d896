"""Reverts all managers' disks to a snapshot, as a hypervisor would, and checks the recovery."""

import copy
import re
import shlex
import shutil
from collections.abc import Callable
from typing import Any

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import AgentProcess, RunningCluster, wait_until
from tests.harness.simulation.processes import SimulatedCluster

_STORED = ("history", "committed_at_s", "compacted", "entries", "requests")


class Snapshot:
    """A copy of all managers' data. Taking or reverting it restarts managers, but no agents."""

    def __init__(self, cluster: RunningCluster) -> None:
        self._cluster = cluster
        self._store = cluster.members.store if isinstance(cluster, SimulatedCluster) else None
        self._while_stopped(self._save_data)

    def revert(self) -> None:
        self._while_stopped(self._restore_data)
        self._cluster.revision = ""

    def _save_data(self) -> None:
        for manager in self._cluster.managers:
            shutil.rmtree(manager.base / "snapshot", ignore_errors=True)
            shutil.copytree(manager.base / "data", manager.base / "snapshot")
        if self._store is not None:
            self._saved = {name: copy.copy(getattr(self._store, name)) for name in _STORED}

    def _restore_data(self) -> None:
        for manager in self._cluster.managers:
            shutil.rmtree(manager.base / "data")
            shutil.copytree(manager.base / "snapshot", manager.base / "data")
        if self._store is not None:
            vars(self._store).update(
                {name: copy.copy(value) for name, value in self._saved.items()}
            )

    def _while_stopped(self, work: Callable[[], None]) -> None:
        for manager in self._cluster.managers:
            manager.stop()
        work()
        for manager in self._cluster.managers:
            manager.start()
        self._cluster.unlock_all()


class RevertScenario:
    """A cluster for tests of reverted snapshots: service `web` on n1 uses the secret `db`."""

    def __init__(self, cluster: RunningCluster, shell: CommandLine) -> None:
        self.cluster, self.shell = cluster, shell
        self.node: AgentProcess = cluster.agents[0]
        shell.ok("secret", "create", "db", "-", stdin=b"old")
        self.type("service create web --secret db --constraint node.name==n1")

    def type(self, line: str, stdin: bytes = b"") -> str:
        return self.shell.ok(*shlex.split(line), stdin=stdin)

    def type_advice(self, text: str, start: str) -> str:
        """Find the suggested command `strongroom START...` in `text`, and run it."""
        found = re.search(f"`strongroom ({start}[^`]*)`", text)
        assert found, text
        return self.type(found[1])

    def change(self) -> None:
        """Deliver version 2 of the secret `db`, and a newly created secret, to the node."""
        self.type("secret rotate db -", b"lost")
        self.type("secret create key -", b"only copy")
        self.type("service update web --secret-add key")
        assert self.files() == (b"lost", b"only copy")

    def files(self) -> tuple[bytes | None, ...]:
        return self.node.read("web", "db"), self.node.read("web", "key")

    def revert(self, snapshot: Snapshot) -> None:
        """Revert the managers to `snapshot`, and make the admin's CLI accept the older data."""
        self.lost_revision = self.revision()
        snapshot.revert()
        (context,) = self.type("context ls -q").split()
        self.type(f"context use {context} --accept-older-store")

    def revision(self) -> int:
        self.type("secret ls")
        return int(self.shell.json("context", "show")["revision"].rpartition(".")[2])

    def write_past_lost_revision(self) -> None:
        """Create secrets until the reverted store's revision exceeds its previous maximum."""
        while (revision := self.revision()) <= self.lost_revision:
            for number in range(revision, self.lost_revision + 1):
                self.type(f"secret create other-{revision}-{number} -", b"x")

    def lost(self) -> dict[str, Any]:
        return {row["secret"]: row for row in self.shell.json("backup", "lost")}

    def findings(self) -> str:
        return "\n".join(finding["why"] for finding in self.shell.json("status")["findings"])

    def waits(self, node: str = "n1") -> bool:
        return bool(self.shell.json("node", "inspect", node)["waits_for_admission"])

    def wait_for_claim(self, evidence: str) -> str:
        """Wait until node n1 reports having secret versions that the reverted store lacks.

        Returns the warnings of `strongroom status`, which must mention `evidence`.
        """
        wait_until(self.lost, "the node reports its files")
        findings = self.findings()
        assert f"n1 by a {evidence}" in findings
        assert "removed nodes, operators and rights may be back" in findings
        return findings

    def store_lost_secrets(self) -> None:
        """Store the secrets that reverting the snapshot lost; check that `status` stops warning."""
        wait_until(lambda: self.lost().keys() == {"db", "key"}, "the admitted node has reported")
        assert self.files() == (b"lost", b"only copy")
        self.type("secret rotate db - --detach", b"newest")
        self.type("secret create key -", b"only copy")
        self.type("service update web --secret-add key")
        wait_until(lambda: self.files() == (b"newest", b"only copy"), "the node follows")
        wait_until(lambda: not self.lost(), "nothing is listed")
        assert "claim" not in self.findings()
