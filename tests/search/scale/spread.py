"""`SpreadFleet`: simulated agents, spread over several processes.

One interpreter uses one processor, so a fleet in a single process would be the bottleneck of a
measurement. `SpreadFleet` forwards its method calls to one `SimulatedFleet` in each process.
"""

import itertools
import os
import signal
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from concurrent.futures.process import BrokenProcessPool
from contextlib import ExitStack, suppress
from functools import partial
from multiprocessing import get_context
from operator import methodcaller
from types import TracebackType
from typing import Any, Self

from strongroom.agent.host import linux
from tests.harness.clusters.running import RunningCluster
from tests.search.scale.fleet import AGENTS_OF_A_PART, TIMEOUT_S, Latency, SimulatedFleet
from tests.search.scale.joins import CALLERS

_part = ExitStack()
"""The exit stack that stops a worker process's agents."""
_agents: list[SimulatedFleet] = []
"""A list with the single `SimulatedFleet` of a worker process."""


class SpreadFleet:
    """A context manager that runs agents in several processes, by default one per processor."""

    def __init__(
        self, cluster: RunningCluster, processes: int | None = None, prefix: str = "fleet"
    ) -> None:
        self._cluster = cluster
        self._prefix = prefix
        self._count = processes or len(os.sched_getaffinity(0))
        self._processes: list[ProcessPoolExecutor] = []
        self._joined = [0] * self._count

    def __enter__(self) -> Self:
        joins = [manager.join for manager in self._cluster.managers]
        draft = {"role": "worker", "uses": AGENTS_OF_A_PART}
        for part in range(self._count):
            tokens = [
                self._cluster.ok("POST", "/v1/tokens", draft)["token"] for _ in range(CALLERS)
            ]
            begin = partial(_start_worker, joins, tokens, self._prefix, part)
            self._processes.append(ProcessPoolExecutor(1, get_context("spawn"), begin))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for process in self._processes:
            with suppress(BrokenProcessPool):  # the cause was already reported
                process.submit(_stop_worker)
        for process in self._processes:
            process.shutdown()

    def start(self, count: int, timeout_s: float = TIMEOUT_S) -> None:
        """Start agents until `count` run in total, and wait until they have their assignments."""
        share, more = divmod(count, self._count)
        shares = [share + (part < more) for part in range(self._count)]
        for part, process in enumerate(self._processes):
            # One after the other: a connection that waits 5 s for a processor is closed.
            if (missing := shares[part] - self._joined[part]) > 0:
                process.submit(_call_on_fleet, methodcaller("join", missing)).result()
                self._joined[part] = shares[part]
        self._call_workers([methodcaller("start", size, timeout_s) for size in shares])

    def abort_connections(self) -> None:
        """Abort every agent's connection, and wait until all have reconnected and synced."""
        self._call_all("abort_connections")

    def wait_applied(
        self, secret: str, version: int, since_s: float, timeout_s: float = TIMEOUT_S
    ) -> dict[str, Latency]:
        """Wait until the agents have `version`, and return each agent's latency."""
        found = self._call_all("wait_applied", secret, version, since_s, timeout_s)
        return {name: latency for part in found for name, latency in part.items()}

    def list_holders(self, secret: str) -> tuple[str, ...]:
        """Return the names of the agents that have a file with `secret`."""
        return tuple(itertools.chain(*self._call_all("list_holders", secret)))

    def count_mounts(self) -> int:
        """Return the total number of services that the agents have mounted."""
        return sum(self._call_all("count_mounts"))

    def take_longest_lag_s(self) -> float:
        """Return the longest event loop lag in any worker process since the previous call."""
        return max(itertools.chain((0.0,), *self._call_all("take_lags")))

    def _call_all(self, method: str, *arguments: object) -> list[Any]:
        return self._call_workers([methodcaller(method, *arguments)] * self._count)

    def _call_workers(self, calls: Sequence[Callable[[SimulatedFleet], Any]]) -> list[Any]:
        futures = [
            process.submit(_call_on_fleet, call)
            for process, call in zip(self._processes, calls, strict=True)
        ]
        return [future.result() for future in futures]


def _start_worker(join_addresses: list[str], tokens: list[str], prefix: str, part: int) -> None:
    linux.prctl(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # a terminal's ^C is the first process's to handle
    given = itertools.cycle(tokens)
    fleet = SimulatedFleet(join_addresses, lambda _: next(given), prefix=prefix, part=part)
    _agents.append(_part.enter_context(fleet))


def _stop_worker() -> None:
    _part.close()


def _call_on_fleet(call: Callable[[SimulatedFleet], Any]) -> Any:
    return call(_agents[0])
