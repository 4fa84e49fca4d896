"""`SimulatedFleet`: thousands of agents in this process, against a running cluster.

    with SimulatedFleet.of(cluster) as fleet:
        fleet.start(1_000)
        started_s = time.monotonic()
        version = cluster.rotate("db", b"new")
        latencies = fleet.wait_applied("db", version, since_s=started_s)

Each agent is `agent.main.Agent` with its own key, certificate, address and directory. The agents
share one tmpfs, and one event loop that runs in a background thread. The methods of
`SimulatedFleet` may be called from any thread.
"""

import asyncio
import logging
import math
import os
import resource
import shutil
import tempfile
import threading
import time
from collections.abc import Callable, Collection, Coroutine, Sequence
from contextlib import ExitStack
from contextvars import copy_context
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

import structlog

from strongroom.agent.mounts.proof import MountProof
from strongroom.cluster.host.system import Clock
from tests.harness.clusters.running import Credential, RunningCluster
from tests.harness.fakes.entropy import SeededEntropy
from tests.search.scale.directories import MOUNT, PREFIX, mount_tmpfs, remove_abandoned
from tests.search.scale.joins import CALLERS, join_all
from tests.search.scale.simulated_agent import SimulatedAgent, VersionLog
from tests.search.scale.sources import SourceLoop, derive_loopback_address, source_address

TIMEOUT_S: Final = 120.0
STARTS_AT_ONCE: Final = 32
"""How many agents may be starting at once, so that handshakes finish on a busy machine."""
AGENTS_OF_A_PART: Final = 10_000
_POLL_S: Final = 0.05
_LAG_POLL_S: Final = 0.1


@dataclass(frozen=True, slots=True)
class Latency:
    """How long one agent took to apply a version, in seconds since a given start time."""

    written_s: float
    """The time until the agent had written the new value."""
    acked_s: float
    """The time until the agent had sent its ack."""


@dataclass(slots=True)
class _Member:
    """The state of one simulated agent, which may be running or stopped."""

    name: str
    number: int
    base: Path
    witness: VersionLog
    agent: SimulatedAgent | None = None
    task: asyncio.Task[None] | None = None
    stop: asyncio.Event | None = None


class SimulatedFleet:
    """Many agents in one process. Use it as a context manager."""

    def __init__(
        self,
        join_addresses: Sequence[str],
        new_token: Callable[[int], str],
        *,
        prefix: str = "fleet",
        seed: int = 0,
        part: int = 0,
    ) -> None:
        """Create a fleet that has no agents yet.

        `join_addresses` are the managers' addresses for join requests. `new_token(n)` must return a
        join token for n nodes. `prefix` begins each agent's name.

        If several processes run a fleet, give each process a different `part` number. That keeps
        the agents' names and IP addresses unique.
        """
        self._join_addresses = tuple(join_addresses)
        self._new_token = new_token
        self._prefix = prefix
        self._seed = seed
        self._part = part
        self._members: dict[str, _Member] = {}
        self._stack = ExitStack()
        self._loop = SourceLoop()
        self._thread = threading.Thread(target=self._run_loop, name="fleet", daemon=True)
        self._proof: MountProof
        self._base: Path
        self._lags_s: list[float] = []
        self.failures: list[str] = []
        """The errors of agents that crashed."""

    @classmethod
    def of(cls, cluster: RunningCluster, *, prefix: str = "fleet", seed: int = 0) -> Self:
        """Return an empty fleet whose agents will join `cluster` with newly created tokens."""

        def new_token(uses: int) -> str:
            made = cluster.ok("POST", "/v1/tokens", {"role": "worker", "uses": uses})
            return str(made["token"])

        return cls(
            [manager.join for manager in cluster.managers], new_token, prefix=prefix, seed=seed
        )

    def __enter__(self) -> Self:
        _raise_descriptor_limit()
        remove_abandoned(Path(tempfile.gettempdir()))
        self._base = Path(tempfile.mkdtemp(prefix=f"{PREFIX}{os.getpid()}-"))
        self._stack.callback(shutil.rmtree, self._base, ignore_errors=True)
        self._proof = self._stack.enter_context(mount_tmpfs(self._base / MOUNT))
        self._stack.callback(structlog.configure, **structlog.get_config())
        quiet = structlog.make_filtering_bound_logger(logging.CRITICAL)
        structlog.configure(wrapper_class=quiet)
        self._thread.start()
        self._submit(self._measure_lag)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        try:
            self.stop()
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join(30)
            self._stack.close()

    # --- growing and shrinking ------------------------------------------------------------------

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all agents that have joined the cluster, including stopped agents."""
        return tuple(self._members)

    @property
    def running(self) -> tuple[str, ...]:
        """The names of the agents that are currently running."""
        return tuple(name for name, member in self._members.items() if member.task is not None)

    def join(self, count: int) -> None:
        """Add `count` new agents to the cluster, without starting them."""
        first = self._part * AGENTS_OF_A_PART + len(self._members)
        new = [self._new_member(number) for number in range(first, first + count)]
        callers = min(CALLERS, count)
        tokens = [self._new_token(count) for _ in range(callers)]
        places = {member.name: member.base / "data" for member in new}
        joining = join_all(self._join_addresses, tokens, places, self._part * CALLERS)
        self._call(joining, TIMEOUT_S + count)
        self._members |= {member.name: member for member in new}

    def start(self, count: int, timeout_s: float = TIMEOUT_S) -> None:
        """Add and start agents until `count` run, and wait until they have their assignments."""
        if (missing := count - len(self._members)) > 0:
            self.join(missing)
        resting = [name for name, member in self._members.items() if member.task is None]
        self.start_agents(resting[: max(count - len(self.running), 0)], timeout_s)

    def start_agents(
        self, names: Collection[str], timeout_s: float = TIMEOUT_S
    ) -> dict[str, float]:
        """Start the stopped agents in `names`.

        Waits until they have their assignments, with `timeout_s` as the timeout. Returns the
        seconds that each agent took.
        """
        return self._call(self._start(list(names), timeout_s), timeout_s * 2)

    def stop_agents(self, names: Collection[str]) -> None:
        """Stop the named agents, and leave their files in place."""
        self._call(self._stop(list(names)), TIMEOUT_S)

    def abort_connections(self, names: Collection[str] = ()) -> None:
        """Abort the connections of the agents in `names` (by default, all running agents).

        Returns once these agents have reconnected and received their assignments.
        """
        self._call(self._abort_connections(list(names or self.running)), TIMEOUT_S * 2)

    def stop(self) -> None:
        """Stop every agent."""
        self.stop_agents(self.running)

    # --- looking --------------------------------------------------------------------------------

    def wait_applied(
        self, secret: str, version: int, since_s: float, timeout_s: float = TIMEOUT_S
    ) -> dict[str, Latency]:
        """Wait until every running agent that uses `secret` has acknowledged `version`.

        Returns how long each agent took, counted from the monotonic time `since_s`. `timeout_s` is
        the timeout, after which an AssertionError names the late agents.
        """

        def behind() -> list[str]:
            return [
                name
                for name in self.running
                if (held := self._members[name].witness.held.get(secret)) is not None
                and (held.version < version or held.acked_s is None)
            ]

        self._call(self._wait_until_empty(behind, f"{secret} {version}", timeout_s), timeout_s * 2)
        found = {name: self._members[name].witness.held.get(secret) for name in self.running}
        return {
            name: Latency(held.written_s - since_s, (held.acked_s or math.inf) - since_s)
            for name, held in found.items()
            if held is not None and held.version >= version
        }

    def list_holders(self, secret: str) -> tuple[str, ...]:
        """Return the names of the agents, running or stopped, that have a file with `secret`."""
        return tuple(
            name for name, member in self._members.items() if secret in member.witness.held
        )

    def read(self, name: str, service: str) -> dict[str, bytes]:
        """Return the files of `service` on the agent `name`, as {file name: content}."""
        directory = self._members[name].base / "given" / service
        try:
            return {path.name: path.read_bytes() for path in directory.glob("[!.]*")}
        except FileNotFoundError:
            return {}

    def take_lags(self) -> list[float]:
        """Return and clear the samples of how late the agents' event loop ran, in seconds."""
        lags, self._lags_s = self._lags_s, []
        return lags

    def agent(self, name: str) -> SimulatedAgent:
        """Return a running agent."""
        found = self._members[name].agent
        assert found is not None, f"{name} does not run"
        return found

    def credential(self, name: str) -> Credential:
        """Return an agent's certificate and key."""
        return Credential.load_from_node(self._members[name].base / "data")

    def count_mounts(self) -> int:
        """Return the total number of services that the running agents have mounted."""
        agents = [member.agent for member in self._members.values()]
        return sum(agent.services_in_place for agent in agents if agent is not None)

    def list_services(self, name: str) -> frozenset[str]:
        """Return the names of the services that have files on the agent `name`."""
        directory = self._members[name].base / "given"
        found = directory.iterdir() if directory.is_dir() else ()
        return frozenset(path.name for path in found if (path / "..data").is_symlink())

    # --- within the loop ------------------------------------------------------------------------

    async def _start(self, names: list[str], timeout_s: float) -> dict[str, float]:
        """Start agents, `STARTS_AT_ONCE` at a time; return how long each took to sync."""
        taken: dict[str, float] = {}
        began_s: dict[str, float] = {}
        waiting = iter(names)

        def lacking() -> list[str]:
            # Poll all starting agents together; a poll by each agent would have quadratic cost.
            now_s = time.monotonic()
            open_ones = self._list_unsynced(began_s)
            for name in began_s.keys() - set(open_ones):
                taken[name] = now_s - began_s.pop(name)
            for name in islice(waiting, STARTS_AT_ONCE - len(began_s)):
                began_s[name] = now_s
                context = copy_context()
                context.run(self._begin, self._members[name])
            return list(began_s)

        await self._wait_until_empty(lacking, "agents in session", timeout_s)
        return taken

    def _begin(self, member: _Member) -> None:
        if member.task is not None:
            return
        source_address.set(
            derive_loopback_address(member.number)
        )  # of this task and all that come from it
        entropy = SeededEntropy(self._seed * 1_000_003 + member.number)
        member.agent = SimulatedAgent(member.base, self._proof, member.witness, Clock(), entropy)
        member.stop = asyncio.Event()
        member.task = asyncio.get_running_loop().create_task(member.agent.run(member.stop))
        member.task.add_done_callback(lambda task: self._note_exit(member, task))

    def _note_exit(self, member: _Member, task: asyncio.Task[None]) -> None:
        if not task.cancelled() and (error := task.exception()) is not None:
            self.failures.append(f"{member.name}: {error!r}")
        member.task = member.agent = member.stop = None

    async def _stop(self, names: list[str]) -> None:
        tasks = []
        for name in names:
            member = self._members[name]
            if member.task is not None and member.stop is not None:
                member.stop.set()
                tasks.append(member.task)
        if tasks:
            await asyncio.wait(tasks)

    async def _abort_connections(self, names: list[str]) -> None:
        opened = {name: self.agent(name).connections_opened for name in names}
        for name in names:
            self.agent(name).abort_connections()

        def away() -> list[str]:
            returned = [
                name for name in opened if self.agent(name).connections_opened > opened[name]
            ]
            for name in set(returned) - set(self._list_unsynced(returned)):
                del opened[name]
            return list(opened)

        await self._wait_until_empty(away, "agents in session again", TIMEOUT_S)

    def _list_unsynced(self, names: Collection[str] | None = None) -> list[str]:
        members = [self._members[name] for name in (self.running if names is None else names)]
        return [
            member.name for member in members if member.agent is None or not member.agent.is_synced
        ]

    async def _wait_until_empty(
        self, lacking: Callable[[], list[str]], what: str, timeout_s: float
    ) -> None:
        deadline_s = time.monotonic() + timeout_s
        while lacks := lacking():
            if self.failures:
                raise AssertionError(f"an agent of the fleet ended: {self.failures[0]}")
            if time.monotonic() > deadline_s:
                some = ", ".join(lacks[:5])
                raise AssertionError(f"not true after {timeout_s:.0f} s: {what}; {some}")
            await asyncio.sleep(_POLL_S)

    async def _measure_lag(self) -> None:
        while True:
            before_s = time.monotonic()
            await asyncio.sleep(_LAG_POLL_S)
            self._lags_s.append(time.monotonic() - before_s - _LAG_POLL_S)

    # --- the thread -----------------------------------------------------------------------------

    def _new_member(self, number: int) -> _Member:
        name = f"{self._prefix}-{number:05}"
        base = self._base / MOUNT / name
        base.mkdir(mode=0o700)
        return _Member(name, number, base, VersionLog())

    def _run_loop(self) -> None:
        asyncio.set_event_loop(self._loop)
        self._loop.set_exception_handler(_handle_loop_error)
        try:
            self._loop.run_forever()
        finally:
            self._loop.run_until_complete(_end_all())
            self._loop.run_until_complete(self._loop.shutdown_default_executor())
            self._loop.close()

    def _submit(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        asyncio.run_coroutine_threadsafe(work(), self._loop)

    def _call[T](self, work: Coroutine[Any, Any, T], timeout_s: float) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(timeout_s)


def _handle_loop_error(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Report event loop errors, except interrupted handshakes, which the agents retry anyway."""
    message = str(context.get("message", ""))
    cut = isinstance(context.get("exception"), ConnectionError)
    if not (cut or message.startswith("Fatal error on SSL protocol")):
        loop.default_exception_handler(context)


async def _end_all() -> None:
    """Cancel all other asyncio tasks, and wait until they have finished."""
    tasks = asyncio.all_tasks() - {asyncio.current_task()}
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def _raise_descriptor_limit() -> None:
    """Raise this process's soft limit on file descriptors to the hard limit."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
