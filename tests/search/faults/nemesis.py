"""Injects faults in a random order that the seed determines, and heals each after a while.

A fault may slow the cluster down, but all guarantees must still hold.

This code must run in the main thread. It starts processes, and those are killed when the thread
that started them ends.
"""

import contextlib
import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.clusters.running import Process
from tests.harness.host.frozen import freeze_process
from tests.harness.network.netns import CUT, Link
from tests.search.faults.cluster import FaultCluster, FaultManager
from tests.search.faults.joins import evict_agent, join_agent, join_manager
from tests.search.faults.leases import expire_duty_lease, expire_file_lease, kill_at_rollout
from tests.search.faults.log_disk import break_wal, detach_disk

OWN: Final = "own"
SHORT_S: Final = (0.5, 6.0)
LONG_S: Final = (11.0, 18.0)
"""The shortest and longest duration of a long fault.

During such a fault, the etcd client runs out of retries. The outcome of some writes is then unknown
for a while.
"""
LONG: Final = 0.2
"""The fraction of faults whose duration is drawn from `LONG_S` instead of `SHORT_S`."""
SPACE_S: Final = 300.0
"""The timeout for freeing space after etcd has exceeded its storage quota."""
FREE_AGAIN_S: Final = 5.0
Fault = Callable[["Nemesis"], AbstractContextManager[str]]


@dataclass(slots=True)
class Nemesis:
    """Injects faults into a cluster."""

    cluster: FaultCluster
    random: random.Random
    began: float
    done: Counter[str] = field(default_factory=Counter)
    log: list[str] = field(default_factory=list)
    overlaps: int = 0
    """The number of times that two faults were injected simultaneously."""

    def inject_fault(self, kind: str, *, overlap: float = 0.0, all_long: bool = False) -> None:
        """Inject the fault named `kind`, wait for a random time, and heal the fault.

        `overlap` is the probability of injecting a second fault at the same time. If `all_long` is
        true, the wait is always a long one, drawn from `LONG_S`.
        """
        second = self.choose_second_fault(kind) if self.random.random() < overlap else None
        with contextlib.ExitStack() as both:
            self.note(f"{kind} {both.enter_context(FAULTS[kind](self))}")
            if second is not None:
                self.note(f"with {second} {both.enter_context(FAULTS[second](self))}")
            long = self.random.random() < LONG or all_long
            self.sleep(self.random.uniform(*(LONG_S if long else SHORT_S)))
        self.done[kind] += 1
        if second is not None:
            self.done[second] += 1
            self.overlaps += 1
        self.note(f"{kind} healed")

    def choose_second_fault(self, kind: str) -> str | None:
        """Choose a second fault to inject at the same time as the fault named `kind`.

        The two never share a category; for example, they are not both network faults.
        Returns None if `kind` must be injected alone.
        """
        if kind in ALONE:
            return None
        broken = next((sort for sort in CATEGORIES if kind in sort), ())
        return self.random.choice(
            [other for sort in CATEGORIES if sort is not broken for other in sort]
        )

    def note(self, text: str) -> None:
        """Append `text` to the log of faults, with the seconds since the run began."""
        self.log.append(f"{time.monotonic() - self.began:7.2f} {text}")

    def sleep(self, seconds: float) -> None:
        """Wait for `seconds`, and meanwhile restart managers that have exited."""
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            self.cluster.restart_ended()
            time.sleep(min(0.2, max(0.0, until - time.monotonic())))

    def choose_managers(self, count: int) -> list[FaultManager]:
        """Return `count` managers, chosen at random."""
        return self.random.sample(self.cluster.fault_managers(), count)

    def find_spare_host(self, kind: str) -> str | None:
        """Return the name of an unused host, or None if all are in use.

        `kind` is "m" for a manager's host, or "n" for an agent's host.
        """
        cluster = self.cluster
        used = {process.name for process in (*cluster.managers, *cluster.agents, *cluster.evicted)}
        free = [name for name in self.cluster.network.hosts if name[1:].isdigit()]
        return next((name for name in free if name[0] == kind and name not in used), None)

    @property
    def minority(self) -> int:
        """The largest number of managers that can fail while a majority remains."""
        return (len(self.cluster.managers) - 1) // 2

    def find_leader(self) -> FaultManager:
        """Return the manager whose etcd is the leader, or a random manager if none responds."""
        for manager in self.cluster.fault_managers():
            with contextlib.suppress(ClusterError, OSError, ValueError, KeyError):
                response = self.cluster.call("GET", "/v1/status", managers=[manager])
                return self.cluster.manager(response.body["leader"])
        return self.choose_managers(1)[0]


# --- processes ---


def _kill(managers: Callable[[Nemesis], Sequence[FaultManager]]) -> Fault:
    @contextlib.contextmanager
    def fault(nemesis: Nemesis) -> Iterator[str]:
        struck = managers(nemesis)
        for manager in struck:
            manager.wanted = False
        for manager in struck:
            os.kill(manager.pid, signal.SIGKILL) if manager.running else None
        for manager in struck:
            manager.kill()
        yield _join_names(struck)
        for manager in struck:
            _start(manager)

    return fault


def _start(manager: FaultManager) -> None:
    Process.start(manager)
    manager.wanted = True


@contextlib.contextmanager
def _kill_engine(nemesis: Nemesis) -> Iterator[str]:
    """Send SIGKILL to a random manager's etcd process, which the manager then restarts."""
    struck = nemesis.choose_managers(1)[0]
    for pid in struck.children() if struck.running else []:
        os.kill(pid, signal.SIGKILL)
    yield struck.name


def _pause(
    managers: Callable[[Nemesis], Sequence[FaultManager]], *, manager: bool, engine: bool
) -> Fault:
    @contextlib.contextmanager
    def fault(nemesis: Nemesis) -> Iterator[str]:
        struck = managers(nemesis)
        pids: list[int] = []
        for victim in struck:
            if victim.running:
                pids += [victim.pid] * manager + victim.children() * engine
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                freeze_process(pid)
        try:
            yield _join_names(struck)
        finally:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGCONT)

    return fault


@contextlib.contextmanager
def _kill_agent(nemesis: Nemesis) -> Iterator[str]:
    agent = nemesis.random.choice(nemesis.cluster.agents)
    agent.kill()
    yield agent.name
    agent.start()


@contextlib.contextmanager
def _pause_agent(nemesis: Nemesis) -> Iterator[str]:
    agent = nemesis.random.choice(nemesis.cluster.agents)
    agent.pause()
    try:
        yield agent.name
    finally:
        agent.resume()


# --- the network ---


def _build_links(
    left: Sequence[str], right: Sequence[str], quality: Link
) -> dict[tuple[str, str], Link]:
    both = [(a, b) for a in left for b in right if a != b]
    return {pair: quality for a, b in both for pair in ((a, b), (b, a))}


@contextlib.contextmanager
def _degrade_network(nemesis: Nemesis, qualities: dict[tuple[str, str], Link]) -> Iterator[None]:
    nemesis.cluster.network.set_links(qualities)
    try:
        yield
    finally:
        nemesis.cluster.network.set_links({})


def _list_hosts(nemesis: Nemesis) -> list[str]:
    return [
        *(process.name for process in (*nemesis.cluster.managers, *nemesis.cluster.agents)),
        OWN,
    ]


@contextlib.contextmanager
def _partition(nemesis: Nemesis) -> Iterator[str]:
    """Split the managers and agents into two random groups that cannot reach each other."""
    names = [name for name in _list_hosts(nemesis) if name != OWN]
    nemesis.random.shuffle(names)
    half = nemesis.random.randrange(1, len(names))
    with _degrade_network(nemesis, _build_links(names[:half], names[half:], CUT)):
        yield f"{' '.join(names[:half])} | {' '.join(names[half:])}"


@contextlib.contextmanager
def _partition_one_way(nemesis: Nemesis) -> Iterator[str]:
    """Block the traffic between one manager and the other managers, in one direction only."""
    struck = (
        nemesis.find_leader() if nemesis.random.random() < 0.5 else nemesis.choose_managers(1)[0]
    )
    others = [manager.name for manager in nemesis.cluster.managers if manager is not struck]
    mute = nemesis.random.random() < 0.5
    pairs = [(struck.name, other) if mute else (other, struck.name) for other in others]
    with _degrade_network(nemesis, dict.fromkeys(pairs, CUT)):
        yield f"{struck.name} {'mute' if mute else 'deaf'}"


@contextlib.contextmanager
def _flap_partition(nemesis: Nemesis) -> Iterator[str]:
    """Cut one manager off from the other managers and reconnect it, in rapid succession."""
    struck = nemesis.choose_managers(1)[0]
    cut = _build_links([struck.name], [o.name for o in nemesis.cluster.managers], CUT)
    for _ in range(nemesis.random.randrange(5, 20)):
        with _degrade_network(nemesis, cut):
            nemesis.sleep(nemesis.random.uniform(0.05, 0.6))
        nemesis.sleep(nemesis.random.uniform(0.02, 0.3))
    yield struck.name


@contextlib.contextmanager
def _isolate_leader(nemesis: Nemesis) -> Iterator[str]:
    """Cut the leader off from the other managers, but not from clients and agents."""
    leader = nemesis.find_leader()
    others = [manager.name for manager in nemesis.cluster.managers]
    with _degrade_network(nemesis, _build_links([leader.name], others, CUT)):
        yield leader.name


@contextlib.contextmanager
def _cut_agent_off(nemesis: Nemesis) -> Iterator[str]:
    """Cut a random agent off from all managers, or from all but one manager."""
    agent = nemesis.random.choice(nemesis.cluster.agents)
    managers = [manager.name for manager in nemesis.cluster.managers]
    lost = nemesis.random.sample(
        managers, nemesis.random.choice([len(managers) - 1, len(managers)])
    )
    with _degrade_network(nemesis, _build_links([agent.name], lost, CUT)):
        yield f"{agent.name} from {' '.join(lost)}"


def _build_network_fault(draw: Callable[[random.Random], Link]) -> Fault:
    @contextlib.contextmanager
    def fault(nemesis: Nemesis) -> Iterator[str]:
        names = _list_hosts(nemesis)
        quality = draw(nemesis.random)
        with _degrade_network(nemesis, _build_links(names, names, quality)):
            yield f"loss {quality[0]:.2f} delay {quality[1]:.0f} ms jitter {quality[2]:.0f} ms"

    return fault


# --- clocks ---

JUMPS_S: Final = (-7_200, -3_700, -300, -30, 30, 300, 3_700, 7_200)


@contextlib.contextmanager
def _jump_clock(nemesis: Nemesis) -> Iterator[str]:
    """Set the clock of one random manager or agent to a wrong time.

    In most cases, the clock stays wrong until the next clock fault. Other faults therefore also
    happen while a clock is wrong.
    """
    nemesis.cluster.reset_clocks()
    managers = nemesis.random.random() < 0.75
    clock = nemesis.random.choice(
        [manager.clock for manager in nemesis.cluster.fault_managers()]
        if managers
        else [agent.clock for agent in nemesis.cluster.fault_agents()]
    )
    jump = nemesis.random.choice(JUMPS_S)
    clock.write_text(f"{jump:+d}")
    yield f"{clock.parent.name} by {jump:+d} s"
    if nemesis.random.random() < 0.3:
        nemesis.cluster.reset_clocks()


# --- disks ---


def _build_power_fault(managers: Callable[[Nemesis], Sequence[FaultManager]]) -> Fault:
    """Return a fault that simulates a power loss, in which unflushed data is lost.

    The function `managers` selects the affected managers.
    """

    @contextlib.contextmanager
    def fault(nemesis: Nemesis) -> Iterator[str]:
        struck = managers(nemesis)
        for manager in struck:
            manager.wanted = False
            manager.disk.cut_power()
        for manager in struck:
            manager.kill()
        yield _join_names(struck)
        for manager in struck:
            manager.disk.remount()
            _start(manager)

    return fault


def _build_disk_fault(breaks: Callable[[FaultManager], object]) -> Fault:
    """Build a fault that damages a random manager's disk by calling `breaks(manager)`.

    When the fault ends, the disk is repaired and the manager is restarted.
    """

    @contextlib.contextmanager
    def fault(nemesis: Nemesis) -> Iterator[str]:
        struck = nemesis.choose_managers(1)[0]
        breaks(struck)
        yield struck.name
        struck.wanted = False
        struck.kill()
        struck.disk.remount()
        struck.disk.free()
        _start(struck)

    return fault


@contextlib.contextmanager
def _fill_disk(nemesis: Nemesis) -> Iterator[str]:
    """Fill a random manager's disk, and free the space when the fault ends."""
    struck = nemesis.choose_managers(1)[0]
    struck.disk.fill()
    yield struck.name
    struck.disk.free()


@contextlib.contextmanager
def _kill_at_snapshot(nemesis: Nemesis) -> Iterator[str]:
    """Send SIGKILL to a random manager just as its etcd member writes a snapshot."""
    struck = nemesis.choose_managers(1)[0]
    directory = struck.base / "disk/data/engine/member/member/snap"
    before = set(directory.glob("*"))
    until = time.monotonic() + 20
    while time.monotonic() < until and set(directory.glob("*")) <= before and struck.running:
        time.sleep(0.003)
    struck.wanted = False
    struck.kill()
    yield struck.name
    _start(struck)


@contextlib.contextmanager
def _kill_at_compaction(nemesis: Nemesis) -> Iterator[str]:
    """Send SIGKILL to a random manager just as its etcd member runs a compaction."""
    struck = nemesis.choose_managers(1)[0]
    compacting = _start_engine_control(struck, "compact")
    assert compacting.stdout is not None
    compacting.stdout.readline()
    nemesis.sleep(nemesis.random.uniform(0, 0.1))
    struck.wanted = False
    struck.kill()
    yield struck.name
    compacting.kill()
    compacting.wait()
    _start(struck)


@contextlib.contextmanager
def _exhaust_quota(nemesis: Nemesis) -> Iterator[str]:
    """Simulate that etcd's storage quota is exhausted, so that writes fail.

    To end the fault, the test asks the manager to free space until that works. Each attempt
    compacts all history and stops the etcd member, so the attempts are spaced out.
    """
    struck = nemesis.choose_managers(1)[0]
    _start_engine_control(struck, "fill").wait(30)
    yield struck.name
    deadline = time.monotonic() + SPACE_S
    response: object = None
    while time.monotonic() < deadline:
        with contextlib.suppress(ClusterError, OSError, ValueError):
            if struck.state() == "serving":
                recovered = struck.admin("POST", "/admin/recover-space", {})
                response = recovered.body
                if recovered.status == 200 and not recovered.body["alarms"]:
                    return
        nemesis.sleep(FREE_AGAIN_S)
    raise AssertionError(f"{struck.name} cannot free space: {response}")


def _start_engine_control(manager: FaultManager, what: str) -> subprocess.Popen[bytes]:
    argv = [
        sys.executable,
        "-m",
        "tests.search.faults.engine_control",
        str(manager.engine_socket),
        what,
    ]
    return subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)


def _join_names(managers: Sequence[FaultManager]) -> str:
    return " ".join(manager.name for manager in managers)


def _choose_any(nemesis: Nemesis) -> Sequence[FaultManager]:
    return nemesis.choose_managers(1)


def _choose_leader(nemesis: Nemesis) -> Sequence[FaultManager]:
    return [nemesis.find_leader()]


def _choose_minority(nemesis: Nemesis) -> Sequence[FaultManager]:
    return nemesis.choose_managers(nemesis.minority)


def _choose_majority(nemesis: Nemesis) -> Sequence[FaultManager]:
    return nemesis.choose_managers(len(nemesis.cluster.managers) - nemesis.minority)


def _choose_all(nemesis: Nemesis) -> Sequence[FaultManager]:
    return nemesis.cluster.fault_managers()


FAULTS: Final[dict[str, Fault]] = {
    "kill-one": _kill(_choose_any),
    "kill-leader": _kill(_choose_leader),
    "kill-minority": _kill(_choose_minority),
    "kill-majority": _kill(_choose_majority),
    "kill-all": _kill(_choose_all),
    "kill-engine": _kill_engine,
    "kill-at-snapshot": _kill_at_snapshot,
    "kill-at-compaction": _kill_at_compaction,
    "kill-at-rollout": kill_at_rollout,
    "lease-lost": expire_duty_lease,
    "node-lease-lost": expire_file_lease,
    "kill-agent": _kill_agent,
    "pause-manager": _pause(_choose_any, manager=True, engine=False),
    "pause-engine": _pause(_choose_any, manager=False, engine=True),
    "pause-leader": _pause(_choose_leader, manager=True, engine=True),
    "pause-majority": _pause(_choose_majority, manager=True, engine=True),
    "pause-agent": _pause_agent,
    "partition": _partition,
    "partition-one-way": _partition_one_way,
    "partition-flapping": _flap_partition,
    "leader-alone": _isolate_leader,
    "agent-cut-off": _cut_agent_off,
    "slow-links": _build_network_fault(
        lambda draw: (0.0, draw.uniform(20, 150), draw.uniform(0, 80))
    ),
    "lossy-links": _build_network_fault(lambda draw: (draw.uniform(0.02, 0.2), 0.0, 5.0)),
    "clock-jump": _jump_clock,
    "power-loss-one": _build_power_fault(_choose_any),
    "power-loss-all": _build_power_fault(_choose_all),
    "disk-full": _fill_disk,
    "disk-read-only": _build_disk_fault(lambda manager: manager.disk.set_read_only()),
    "engine-quota": _exhaust_quota,
    "join-agent": join_agent,
    "join-manager": join_manager,
    "evict-agent": evict_agent,
    "disk-eio": _build_disk_fault(lambda manager: manager.disk.cut_power()),
    "wal-eio": break_wal,
    "disk-gone": detach_disk,
}

CATEGORIES: Final = (
    (
        "partition",
        "partition-one-way",
        "leader-alone",
        "agent-cut-off",
        "slow-links",
        "lossy-links",
    ),
    ("kill-agent", "pause-agent"),
    ("clock-jump",),
)
"""The faults that can be added to another fault, in three categories: network, agents, clocks."""
ALONE: Final = frozenset(
    {"join-agent", "join-manager", "evict-agent", "engine-quota", "partition-flapping"}
)
"""The faults that are never combined with another fault.

They either wait for the cluster to respond, or keep changing the network.
"""
