"""Measures the memory of agents, managers and etcd."""

from collections.abc import Sequence
from typing import Final

from bench import targets
from bench.commands import fill_with_secrets
from bench.rows import Row
from bench.testbed import Testbed, read_status_kib
from tests.harness.host.processes import list_children

SECRETS: Final = 1_000
RESIDENT: Final = "VmRSS"
ANONYMOUS: Final = "RssAnon"
"""The /proc field for memory without mapped files. It counts Python code, but no machine code."""


def measure_memory(testbed: Testbed) -> list[Row]:
    """Measure the memory of the agent, the managers and etcd, with 1,000 secrets stored."""
    fill_with_secrets(testbed, SECRETS)
    managers, engines = read_managers_mb([manager.pid for manager in testbed.cluster.managers])
    return [
        Row.of(targets.AGENT_MEMORY, "MB", [read_memory_mb(testbed.agent.pid)]),
        Row.of(targets.MEMORY_AT_FIRST, "MB", managers),
        Row.of(f"memory of its etcd member, 1 agent, {SECRETS} secrets", "MB", engines),
    ]


def read_managers_mb(pids: Sequence[int]) -> tuple[list[float], list[float]]:
    """Return the megabytes of each manager in `pids`, and those of each manager's etcd."""
    engines = [child for pid in pids for child in list_children(pid)]
    return [read_memory_mb(pid) for pid in pids], [read_memory_mb(pid) for pid in engines]


def read_memory_mb(pid: int, kind: str = ANONYMOUS) -> float:
    """Return a process's memory in megabytes. `kind` is a field of /proc/PID/status."""
    return read_status_kib(pid, kind) * 1_024 / 1e6
