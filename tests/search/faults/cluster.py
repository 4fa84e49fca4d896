"""The cluster for fault-injection tests, made of real manager and agent processes.

Each process has an adjustable clock and its own network namespace, which the code calls its host.
Each manager also has its own disk. `FaultCluster` restarts managers that exit, as systemd would.
Its background thread unlocks locked managers, as an operator would.
"""

import contextlib
import os
import shutil
import signal
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self

from strongroom.agent.host import linux
from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.clusters.running import (
    SCRIPTS,
    AgentProcess,
    ManagerProcess,
    Process,
    RunningCluster,
    wait_until,
)
from tests.harness.host.faketime import build_faketime_environment
from tests.harness.network.netns import Network
from tests.search.faults.disks import LoopDisk

PREFIX: Final = "srf-"
ROOT: Final = Path(tempfile.gettempdir())
POLL_S: Final = 0.25
SERVING_S: Final = 300.0
"""How long the managers may take to serve requests again after all injected faults have ended."""
RESTART_S: Final = 1.0
"""The minimum time between restarts of a manager that exits, as under systemd."""
PORTS: Final = (7443, 7444, 7445)


def _kill_with_parent(argv: Sequence[str]) -> list[str]:
    return ["setpriv", "--pdeathsig", "KILL", *argv]


class FaultManager(ManagerProcess):
    """A manager process with its own network namespace and its own virtual disk."""

    def __init__(
        self, name: str, base: Path, env: Mapping[str, str], etcd: Path | None, network: Network
    ) -> None:
        Process.__init__(self, name, [], base / "manager.log", {**env})
        self.base = base
        self.api_port, self.join_port, self.peer_port = PORTS
        self.address = network.address(name)
        base.mkdir(parents=True)
        self.disk = LoopDisk(base / "disk.img", base / "disk")
        self.disk.create()
        self.clock = base / "clock"
        self.env |= build_faketime_environment(self.clock)
        self.wanted = True
        """Whether this manager is restarted and unlocked automatically."""
        self.busy = threading.Lock()
        argv = [
            str(SCRIPTS / "strongroom"), "manager", "run",
            "--name", name, "--advertise", self.address,
            "--data-dir", str(base / "disk" / "data"), "--run-dir", str(base / "run"),
            "--api-listen", self.api, "--join-listen", self.join,
            "--peer-listen", f"{self.address}:{self.peer_port}",
            *(["--etcd", str(etcd)] if etcd else []),
        ]  # fmt: skip
        self.argv = _kill_with_parent(network.hosts[name].command(argv))

    @property
    def api(self) -> str:
        """The `host:port` of the manager's API, which requires a client certificate."""
        return f"{self.address}:{self.api_port}"

    @property
    def join(self) -> str:
        """The `host:port` at which the manager accepts join requests."""
        return f"{self.address}:{self.join_port}"

    @property
    def engine_socket(self) -> Path:
        """The Unix socket through which root can access this manager's etcd directly."""
        return self.base / "run" / "engine" / f"{self.name}.sock:0"

    @property
    def seal_file(self) -> Path:
        """The path of the manager's seal file, which contains the encrypted root key."""
        return self.base / "disk" / "data" / "seal"

    def children(self) -> list[int]:
        """Return the pids of the manager's child processes, which run its etcd member."""
        found = Path(f"/proc/{self.pid}/task").glob("*/children")
        with contextlib.suppress(OSError):
            return [int(pid) for path in found for pid in path.read_text().split()]
        return []


class FaultAgent(AgentProcess):
    """An agent process with its own network namespace."""

    def __init__(self, name: str, base: Path, env: Mapping[str, str], network: Network) -> None:
        super().__init__(name, base, env)
        self.clock = base / "clock"
        self.env |= build_faketime_environment(self.clock)
        self.host = network.hosts[name]
        self.argv = _kill_with_parent(self.host.command(self.argv))


@dataclass(slots=True)
class FaultCluster(RunningCluster):
    """A cluster on a virtual network, whose managers are restarted and unlocked automatically."""

    network: Network = field(default_factory=Network)
    evicted: list[FaultAgent] = field(default_factory=list)
    """The agents whose nodes were evicted. Their processes keep running."""
    restarts: list[str] = field(default_factory=list)
    """A message for each time that a manager exited without being killed."""
    _not_before: dict[str, float] = field(default_factory=dict)
    _done: threading.Event = field(default_factory=threading.Event)
    _keeper: threading.Thread | None = None

    @classmethod
    def empty(cls, managers: int, agents: int, others: Sequence[str] = ()) -> Self:
        """Return a cluster whose virtual network exists, but whose processes are not started.

        There is a network namespace for each manager, each agent, and each name in `others`.
        """
        clean_up()
        base = Path(tempfile.mkdtemp(prefix=f"{PREFIX}{os.getpid()}-"))
        base.chmod(0o711)
        names = [f"m{n}" for n in range(1, managers + 1)] + [f"n{n}" for n in range(1, agents + 1)]
        return cls(base, "etcd", dict(os.environ), network=Network.create([*names, *others]))

    def add_manager(self) -> ManagerProcess:
        """Start a new, uninitialised manager in its own network namespace."""
        from tests.harness.servers.etcd_cluster import require_etcd

        name = f"m{len(self.managers) + 1}"
        manager = FaultManager(name, self.base / name, self.env, require_etcd(), self.network)
        manager.argv += self.manager_flags
        self.managers.append(manager)
        manager.start()
        return manager

    def add_agent(self, labels: Mapping[str, str] | None = None) -> AgentProcess:
        """Join a new node to the cluster, and start its agent in its own network namespace."""
        name = f"n{len(self.agents) + 1}"
        agent = FaultAgent(name, self.base / name, self.env, self.network)
        token = self.ok("POST", "/v1/tokens", {"role": "worker"})["token"]
        agent.join(token, [manager.join for manager in self.managers])
        self.agents.append(agent)
        agent.start()
        if labels:
            self.ok("PATCH", f"/v1/nodes/{name}", {"add_labels": dict(labels)})
        return agent

    def manager(self, name: str) -> FaultManager:
        """Return a manager by name. Raises KeyError."""
        return {manager.name: manager for manager in self.fault_managers()}[name]

    def fault_managers(self) -> list[FaultManager]:
        """Return the managers, typed as `FaultManager`."""
        return [manager for manager in self.managers if isinstance(manager, FaultManager)]

    def fault_agents(self) -> list[FaultAgent]:
        """Return the agents, typed as `FaultAgent`."""
        return [agent for agent in self.agents if isinstance(agent, FaultAgent)]

    # --- restarting and unlocking ---

    def start_unlocking(self) -> None:
        """Keep the managers unlocked, with a thread that runs until `stop_unlocking`."""
        self._keeper = threading.Thread(target=self._run_keeper, name="keeper", daemon=True)
        self._keeper.start()

    def reset_clocks(self) -> None:
        """Reset the simulated clock of every manager and agent to the real time."""
        for manager in self.fault_managers():
            manager.clock.write_text("+0")
        for agent in self.fault_agents():
            agent.clock.write_text("+0")

    def restart_ended(self) -> None:
        """Restart the managers that have exited.

        Call it from the main thread, because a child is killed when the thread that started it
        ends.
        """
        now = time.monotonic()
        for manager in self.fault_managers():
            if manager.wanted and manager.child is not None and not manager.running:
                if now < self._not_before.get(manager.name, 0):
                    continue
                self._not_before[manager.name] = now + RESTART_S
                if manager.child.returncode != -signal.SIGKILL:
                    self.restarts.append(f"{manager.name} ended with {manager.child.returncode}")
                Process.start(manager)

    def _run_keeper(self) -> None:
        unlocking: dict[str, threading.Thread] = {}
        while not self._done.wait(POLL_S):
            for manager in self.fault_managers():
                thread = unlocking.get(manager.name)
                if manager.wanted and manager.running and (thread is None or not thread.is_alive()):
                    thread = threading.Thread(target=self.unlock, args=(manager,), daemon=True)
                    unlocking[manager.name] = thread
                    thread.start()

    def unlock(self, manager: FaultManager) -> None:
        """Try to unlock a manager if it is locked; ignore failures."""
        with contextlib.suppress(ClusterError, OSError, ValueError, AssertionError, IndexError):
            if manager.admin("GET", "/admin/status").body.get("state") == "locked":
                manager.admin_steps("/admin/unlock", {"unlock_key": self.unlock_key})

    def wait_until_all_serve(self) -> None:
        """Wait until every manager is serving requests."""
        deadline = time.monotonic() + SERVING_S
        for manager in self.fault_managers():
            while not self._serves(manager):
                self.restart_ended()
                assert time.monotonic() < deadline, (
                    f"{manager.name} serves\n{manager.text()[-3000:]}"
                )
                time.sleep(POLL_S)

    def _serves(self, manager: FaultManager) -> bool:
        with contextlib.suppress(ClusterError, OSError, ValueError):
            status = manager.admin("GET", "/admin/status").body if manager.running else {}
            return status.get("state") == "serving"
        return False

    def stop_unlocking(self) -> None:
        """Stop the thread that unlocks managers."""
        self._done.set()
        if self._keeper is not None:
            self._keeper.join(5)

    def close(self) -> None:
        """Kill the cluster's processes, and remove its mounts, devices and files."""
        self.stop_unlocking()
        for process in (*self.agents, *self.evicted, *self.managers):
            process.kill()
        self.network.close()
        _remove(self.base)


def wait_ready(cluster: FaultCluster) -> None:
    """Wait until every agent is ready."""
    for agent in cluster.agents:
        wait_until(
            lambda name=agent.name: cluster.node(name)["state"] == "ready",  # type: ignore[misc]  # mypy cannot infer a lambda with a default
            f"{agent.name} is ready",
        )


def clean_up() -> None:
    """Remove the mounts and files of earlier runs whose processes have died."""
    for base in ROOT.glob(f"{PREFIX}*"):
        pid = base.name.removeprefix(PREFIX).split("-")[0]
        if pid.isdigit() and not _is_runner(int(pid)):
            _remove(base)


def _is_runner(pid: int) -> bool:
    try:
        return b"tests.search.faults" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False


def _remove(base: Path) -> None:
    for entry in reversed(linux.mount_table()):
        if Path(entry.mount_point).is_relative_to(base):
            with contextlib.suppress(OSError):
                linux.unmount(entry.mount_point, linux.MNT_DETACH)
    shutil.rmtree(base, ignore_errors=True)


def read_log_tails(cluster: FaultCluster, size: int = 2500) -> dict[str, Any]:
    """Return the last `size` characters of each manager's and agent's log, by process name."""
    processes = (*cluster.managers, *cluster.agents, *cluster.evicted)
    return {process.name: process.text()[-size:] for process in processes}
