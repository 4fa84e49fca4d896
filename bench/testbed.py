"""The cluster of real processes on which benchmarks run, and the sizes of quick and full runs."""

import contextlib
import os
import signal
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.load import Request, Target, append_number
from tests.harness.clusters.running import (
    SCRIPTS,
    AgentProcess,
    Credential,
    RunningCluster,
    empty_cluster,
)
from tests.harness.host.processes import list_children

UID: Final = 20_001
SERVICE: Final = "bench"
SECRET: Final = "credential"
VALUE_BYTES: Final = 1_024
PLACED_NOWHERE: Final = "node.labels.bench == nowhere"
"""A placement constraint that no node meets."""


@dataclass(frozen=True, slots=True)
class Size:
    """The repeat counts and cluster sizes for a benchmark run."""

    rounds: int
    """How many times each rate is measured."""
    creates: int
    """The number of create requests per round with 64 clients. A single client sends a tenth."""
    issues: int
    deliveries: int
    elections: int
    starts: int
    """How many times each timed command is run."""
    agents: int
    """The number of simulated agents in the benchmarks of large clusters."""
    growth_secrets: tuple[int, ...]
    growth_services: tuple[int, ...]
    growth_agents: tuple[int, ...]


QUICK: Final = Size(3, 1_000, 2_000, 30, 3, 7, 200, (100, 2_000), (1, 100), (1, 200))
FULL: Final = Size(
    5, 5_000, 10_000, 300, 9, 15, 1_000,
    (100, 1_000, 10_000, 100_000), (1, 100, 1_000), (1, 100, 1_000, 5_000),
)  # fmt: skip


@dataclass(slots=True)
class Testbed:
    """A cluster with one agent that has one service with one secret."""

    cluster: RunningCluster
    size: Size

    @property
    def agent(self) -> AgentProcess:
        """The process of the cluster's only real agent."""
        return self.cluster.agents[0]

    @property
    def operator(self) -> Credential:
        """The admin's certificate."""
        assert self.cluster.operator is not None
        return self.cluster.operator

    @property
    def endpoints(self) -> list[str]:
        """The API address of each manager."""
        return [manager.api for manager in self.cluster.managers]

    def build_target(self) -> Target:
        """Return a target for the load generator that calls all managers as the admin."""
        return Target.with_credential(self.endpoints, self.operator)

    def read_secret_file(self) -> bytes | None:
        """Return the content of the service's secret file, or None if the file is missing."""
        return self.agent.read(SERVICE, SECRET)

    def read_processor_s(self) -> float:
        """Return the processor time that the managers and their etcd have used so far."""
        managers = [manager.pid for manager in self.cluster.managers]
        engines = [child for pid in managers for child in list_children(pid)]
        return sum(map(read_processor_s, [*managers, *engines]))


@contextlib.contextmanager
def start_testbed(
    size: Size,
    managers: int = 3,
    engine: str = "etcd",
    scripts: Path = SCRIPTS,
    manager_flags: tuple[str, ...] = (),
) -> Iterator[Testbed]:
    """Yield a running cluster with one agent, one service and one secret.

    `scripts` is the directory of the Strongroom programs to run.
    """
    with empty_cluster(engine) as cluster:
        cluster.scripts, cluster.manager_flags = scripts, manager_flags
        cluster.initialise(managers).add_agent()
        cluster.create_secret(SECRET, os.urandom(VALUE_BYTES))
        cluster.create_service(SERVICE, UID, SECRET)
        yield Testbed(cluster, size)


def exit_cleanly_on_signals() -> None:
    """Make SIGTERM and SIGHUP raise SystemExit, so that child processes are stopped first."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda got, _: sys.exit(128 + got))


def build_create_request(prefix: str) -> Request:
    """Return the request that creates a secret of 1 KB."""
    return Request("POST", append_number(f"/v1/secrets?name={prefix}-"), os.urandom(VALUE_BYTES))


def read_status_kib(pid: int, field: str) -> int:
    """Return the value of `field` in /proc/PID/status, in KiB."""
    for line in Path(f"/proc/{pid}/status").read_text().splitlines():
        if line.startswith(f"{field}:"):
            return int(line.split()[1])
    raise AssertionError(f"the kernel does not tell {field}")


def read_processor_s(pid: int, *, of_children: bool = False) -> float:
    """Return the processor time of a process, or with `of_children` that of its reaped children."""
    words = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    user, system = words[13:15] if of_children else words[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def read_tree_processor_s(pid: int) -> float:
    """Return the processor time of a process and all its descendants, running or reaped."""
    try:
        own = read_processor_s(pid) + read_processor_s(pid, of_children=True)
        return own + sum(map(read_tree_processor_s, list_children(pid)))
    except FileNotFoundError, ProcessLookupError:
        if Path(f"/proc/{pid}").exists():  # only one of its threads has ended
            return read_tree_processor_s(pid)
        return 0.0
