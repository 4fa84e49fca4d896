"""What the processes hold in memory."""

from collections.abc import Sequence
from typing import Final

from bench import targets
from bench.commands import fill
from bench.rows import Row
from bench.stage import Stage, status_kib
from tests.harness.host.processes import children_of

SECRETS: Final = 1_000
RESIDENT: Final = "VmRSS"
ANONYMOUS: Final = "RssAnon"
"""Without mapped files: it includes Python's code, but not that of a compiled program."""


def memory(stage: Stage) -> list[Row]:
    """Measure an agent with one service, and each manager and engine with 1,000 secrets."""
    fill(stage, SECRETS)
    managers, engines = of_managers([manager.pid for manager in stage.cluster.managers])
    return [
        Row.of(targets.AGENT_MEMORY, "MB", [own_mb(stage.agent.pid)]),
        Row.of(targets.MEMORY_AT_FIRST, "MB", managers),
        Row.of(f"memory of its etcd member, 1 agent, {SECRETS} secrets", "MB", engines),
    ]


def of_managers(pids: Sequence[int]) -> tuple[list[float], list[float]]:
    """Return megabytes of managers, and of the engine members they started."""
    engines = [child for pid in pids for child in children_of(pid)]
    return [own_mb(pid) for pid in pids], [own_mb(pid) for pid in engines]


def own_mb(pid: int, kind: str = ANONYMOUS) -> float:
    """Return a process's megabytes of one kind."""
    return status_kib(pid, kind) * 1_024 / 1e6
