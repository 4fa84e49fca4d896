"""Earlier releases beside today's checkout: clusters whose processes are each of one of them."""

import base64
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest

from strongroom.cluster.seal.keyring import NEWEST_FORMAT
from tests.harness.clusters.command_line import CommandLine, Done
from tests.harness.clusters.running import (
    TRUST_DOMAIN,
    AgentProcess,
    Credential,
    ManagerProcess,
    Process,
    RunningCluster,
    wait_until,
)
from tests.harness.servers.etcd_cluster import need_etcd
from tests.harness.training.lab_place import REPOSITORY


@dataclass(frozen=True, slots=True)
class Release:
    """A release that is installed here."""

    name: str
    source: Path
    store_format: int
    """The format of the stores that it creates."""

    @property
    def scripts(self) -> Path:
        """Where its programs are."""
        return self.source / ".venv" / "bin"

    def __str__(self) -> str:
        """Return its name, for the ids of tests."""
        return self.name

    def program(self, name: str) -> str:
        """Return the path of one of its programs."""
        path = self.scripts / name
        if not path.exists():
            pytest.fail(f"release {self.name} is not set up; run `tools/setup_release.sh`")
        return str(path)


V1: Final = Release("0.1.0", REPOSITORY / "build" / "release-0.1.0", 1)
V2: Final = Release("0.2.0", REPOSITORY / "build" / "release-0.2.0", 2)
V3: Final = Release("0.3.0", REPOSITORY / "build" / "release-0.3.0", 3)
V4: Final = Release("0.4.0", REPOSITORY / "build" / "release-0.4.0", 4)
V5: Final = Release("0.5.0", REPOSITORY / "build" / "release-0.5.0", 5)
V6: Final = Release("0.6.0", REPOSITORY / "build" / "release-0.6.0", 5)
V7: Final = Release("0.7.0", REPOSITORY / "build" / "release-0.7.0", 6)
NEW: Final = Release("today", REPOSITORY, NEWEST_FORMAT)
RELEASED: Final = (V1, V2, V3, V4, V5, V6, V7)
OLDER: Final = frozenset(RELEASED[:-1])
"""`.ci/run` opens their stored data in tests/vectors; only `make test-all` runs their programs."""


def with_today(releases: Iterable[Release]) -> list[tuple[Release, Release]]:
    """Return each release paired with today's, in both orders."""
    return [pair for release in releases for pair in ((NEW, release), (release, NEW))]


def up_to(release: Release) -> tuple[Release, ...]:
    """Return a release and those before it, the oldest first."""
    return RELEASED[: RELEASED.index(release) + 1]


class Shell(CommandLine):
    """An operator's shell on a machine that has a release's commands."""

    def __init__(self, home: Path, release: Release) -> None:
        super().__init__(home)
        self.release = release

    def run(self, *words: str, stdin: bytes = b"", program: str = "strongroom") -> Done:
        """Run a command to its end."""
        # A whole path is taken as it is.
        return super().run(*words, stdin=stdin, program=self.release.program(program))


def of_release(process: Process, release: Release) -> None:
    """Have a process that does not run be `release`'s from its next start on."""
    process.argv[0] = release.program(Path(process.argv[0]).name)


@dataclass(slots=True)
class Site:
    """A cluster that was built by typing commands."""

    cluster: RunningCluster
    admin: Shell
    key_file: Path

    @classmethod
    def found(
        cls, cluster: RunningCluster, manager: Release, commands: Release, *flags: str
    ) -> "Site":
        """Found a cluster on one manager; `flags`: further ones of `init`."""
        admin = Shell(cluster.base / "admin", commands)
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
        """Start an empty manager."""
        name = f"m{len(self.cluster.managers) + 1}"
        etcd = need_etcd() if self.cluster.engine == "etcd" else None
        manager = ManagerProcess(name, self.cluster.base / name, self.cluster.env, etcd)
        manager.argv += self.cluster.manager_flags
        of_release(manager, release)
        self.cluster.managers.append(manager)
        manager.start()
        return manager

    def join_manager(self, release: Release) -> ManagerProcess:
        """Have one more manager join, by the commands of its own release."""
        manager = self.add_manager(release)
        others = [one.join for one in self.cluster.managers if one is not manager]
        token = self.admin.ok("token", "create", "--role", "manager")
        Shell(manager.base / "root", release).ok(
            "join", "--unlock-key-file", str(self.key_file),
            "--admin-socket", str(manager.admin_socket),
            *(word for address in others for word in ("--manager", address)),
            stdin=token.encode(),
        )  # fmt: skip
        return manager

    def add_agent(self, release: Release, name: str = "n1") -> AgentProcess:
        """Have a node join and wait until it is ready."""
        agent = AgentProcess(name, self.cluster.base / name, self.cluster.env)
        of_release(agent, release)
        self.cluster.agents.append(agent)
        token = self.admin.ok("token", "create", "--role", "worker")
        Shell(agent.base / "root", release).ok(
            "join", "--name", name, "--data-dir", str(agent.data_dir),
            *(word for one in self.cluster.managers for word in ("--manager", one.join)),
            stdin=token.encode(), program="strongroom-agent",
        )  # fmt: skip
        agent.start()
        wait_until(lambda: self.node(name)["state"] == "ready", f"{name} is ready")
        return agent

    def node(self, name: str) -> Mapping[str, object]:
        """Return a node as operators see it."""
        shown: Mapping[str, object] = self.admin.json("node", "inspect", name)
        return shown

    def start(self, manager: ManagerProcess, release: Release) -> None:
        """Start a manager that does not run as `release`, and unlock it."""
        of_release(manager, release)
        manager.start()
        said = self.unlock(manager, release)
        assert said.code == 0, said

    def restart(self, manager: ManagerProcess, release: Release) -> None:
        """Stop a manager, start it as `release`, and wait until the node `n1` is back."""
        manager.stop()
        self.start(manager, release)
        wait_until(lambda: self.node("n1")["state"] == "ready", "the agent is back")

    def unlock(self, manager: ManagerProcess, release: Release) -> Done:
        """Unlock a manager that runs as `release` by the command beside it."""
        socket = str(manager.admin_socket)
        return Shell(manager.base / "root", release).run(
            "unlock", "--key-file", str(self.key_file), "--admin-socket", socket
        )
