"""Builds clusters whose managers, agents and commands come from different releases."""

import base64
import json
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest

from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from tests.harness.clusters.command_line import CommandLine, CommandResult
from tests.harness.clusters.running import (
    TRUST_DOMAIN,
    AgentProcess,
    Credential,
    ManagerProcess,
    Process,
    RunningCluster,
    wait_until,
)
from tests.harness.release.history import PREVIOUS_VERSION
from tests.harness.servers.etcd_cluster import require_etcd
from tests.harness.training.lab_place import REPOSITORY


@dataclass(frozen=True, slots=True)
class Release:
    """A version of Strongroom that is installed for compatibility tests."""

    name: str
    source: Path
    store_format: int
    """The store format that this release uses for new clusters."""

    @property
    def scripts(self) -> Path:
        """The directory with this release's executables."""
        return self.source / ".venv" / "bin"

    def __str__(self) -> str:
        """Return the release's name, for use in test ids."""
        return self.name

    def program(self, name: str) -> str:
        """Return the path of an executable of this release; fail if it is not installed."""
        path = self.scripts / name
        if not path.exists():
            pytest.fail(f"release {self.name} is not set up; run `tools/setup_release.sh`")
        return str(path)


PREVIOUS: Final = Release(PREVIOUS_VERSION, REPOSITORY / f"build/release-{PREVIOUS_VERSION}", 8)
"""The only old release whose programs run beside today's. `tests/vectors` has the others' data."""
NEW: Final = Release("today", REPOSITORY, NEWEST_FORMAT)
MIXED: Final = ((NEW, PREVIOUS), (PREVIOUS, NEW))
"""Both orders in which two programs can come from different releases."""


class ReleaseShell(CommandLine):
    """An operator's command line that runs the executables of a given release."""

    def __init__(self, home: Path, release: Release) -> None:
        super().__init__(home)
        self.release = release

    def run(self, *words: str, stdin: bytes = b"", program: str = "strongroom") -> CommandResult:
        # An absolute path overrides the default directory of executables.
        return super().run(*words, stdin=stdin, program=self.release.program(program))


def switch_release(process: Process, release: Release) -> None:
    """Make a stopped process use `release`'s executable at its next start."""
    process.argv[0] = release.program(Path(process.argv[0]).name)


@dataclass(slots=True)
class ReleaseCluster:
    """A cluster that is set up through the command line, with members of any release."""

    cluster: RunningCluster
    admin: ReleaseShell
    key_file: Path

    @classmethod
    def initialise(
        cls, cluster: RunningCluster, manager: Release, commands: Release, *flags: str
    ) -> ReleaseCluster:
        """Start one manager, and run `strongroom init` with the extra `flags`."""
        admin = ReleaseShell(cluster.base / "admin", commands)
        site = cls(cluster, admin, admin.home / "unlock.key")
        first = site.add_manager(manager)
        admin.ok(
            "init", "--engine", cluster.engine, "--trust-domain", TRUST_DOMAIN,
            "--unlock-key-file", str(site.key_file), "--admin-socket", str(first.admin_socket),
            *flags,
        )  # fmt: skip
        cluster.unlock_key = site.key_file.read_text().strip()
        context = json.loads((admin.home / "strongroom/contexts/default.json").read_text())
        control = tuple(base64.b64decode(der) for der in context["control"])
        cluster.operator = Credential(context["chain"].encode(), context["key"].encode(), control)
        return site

    def add_manager(self, release: Release) -> ManagerProcess:
        """Start a manager of `release` that belongs to no cluster yet."""
        name = f"m{len(self.cluster.managers) + 1}"
        etcd = require_etcd() if self.cluster.engine == "etcd" else None
        manager = ManagerProcess(name, self.cluster.base / name, self.cluster.env, etcd)
        manager.argv += self.cluster.manager_flags
        switch_release(manager, release)
        self.cluster.managers.append(manager)
        manager.start()
        return manager

    def join_manager(self, release: Release) -> ManagerProcess:
        """Start a manager of `release`, and join it with that release's `strongroom join`."""
        manager = self.add_manager(release)
        others = [other.join for other in self.cluster.managers if other is not manager]
        token = self.admin.ok("token", "create", "--role", "manager")
        ReleaseShell(manager.base / "root", release).ok(
            "join", "--unlock-key-file", str(self.key_file),
            "--admin-socket", str(manager.admin_socket),
            *(word for address in others for word in ("--manager", address)),
            stdin=token.encode(),
        )  # fmt: skip
        return manager

    def add_agent(self, release: Release, name: str = "n1", *flags: str) -> AgentProcess:
        """Join an agent of `release`, start it with `flags`, and wait until its node is ready."""
        agent = AgentProcess(name, self.cluster.base / name, self.cluster.env)
        agent.argv += flags
        switch_release(agent, release)
        self.cluster.agents.append(agent)
        token = self.admin.ok("token", "create", "--role", "worker")
        ReleaseShell(agent.base / "root", release).ok(
            "join", "--name", name, "--data-dir", str(agent.data_dir),
            *(word for manager in self.cluster.managers for word in ("--manager", manager.join)),
            stdin=token.encode(), program="strongroom-agent",
        )  # fmt: skip
        agent.start()
        wait_until(lambda: self.node(name)["state"] == "ready", f"{name} is ready")
        return agent

    def node(self, name: str) -> Mapping[str, object]:
        """Return the parsed output of `node inspect`."""
        shown: Mapping[str, object] = self.admin.json("node", "inspect", name)
        return shown

    def start(self, manager: ManagerProcess, release: Release) -> None:
        """Start a stopped manager with `release`'s executable, and unlock it."""
        switch_release(manager, release)
        manager.start()
        result = self.unlock(manager, release)
        assert result.code == 0, result

    def restart(self, manager: ManagerProcess, release: Release) -> None:
        """Stop a manager, start it as `release`, and wait until the node `n1` is back."""
        manager.stop()
        self.start(manager, release)
        wait_until(lambda: self.node("n1")["state"] == "ready", "the agent is back")

    def unlock(self, manager: ManagerProcess, release: Release) -> CommandResult:
        """Unlock a manager with `release`'s `strongroom unlock`."""
        socket = str(manager.admin_socket)
        return ReleaseShell(manager.base / "root", release).run(
            "unlock", "--key-file", str(self.key_file), "--admin-socket", socket
        )
