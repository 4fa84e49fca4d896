"""Faults that make a manager or a node lose a lease.

- The manager that runs background jobs loses its etcd lease, but stays alive.
- That manager is killed during a rollout.
- A node is cut off from all managers until a file's lease expires.
"""

import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from strongroom.cluster.manager.duties import DUTY_TTL_S
from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.clusters.running import Process
from tests.harness.host.frozen import freeze_process
from tests.harness.network.netns import CUT
from tests.search.faults.cluster import FaultManager
from tests.search.faults.workload import LEASE_S, LEASED, list_references

if TYPE_CHECKING:
    from tests.search.faults.nemesis import Nemesis

CONTROL_S: Final = 30.0
BEYOND_S: Final = (1.2 * DUTY_TTL_S, 2.5 * DUTY_TTL_S)
"""How long to disable a manager so that its etcd lease expires, as (minimum, maximum)."""
BETWEEN_S: Final = (0.3, 4.0)
RELEASE_S: Final = 20.0
"""How long a rollout may take to release its next tasks."""
POLL_S: Final = 0.03
STOPPED: Final = 0.5
"""The probability that `expire_file_lease` pauses the agent as well as disconnecting it."""
WIPED_S: Final = 60.0
"""A generous timeout for wiping a file after its lease has expired."""


@contextlib.contextmanager
def expire_duty_lease(nemesis: Nemesis) -> Iterator[str]:
    """Make the manager that runs background jobs lose its etcd lease, without killing it.

    The method is chosen at random: revoke the lease, pause the manager, or isolate the manager.
    """
    how = nemesis.random.choice(
        [_revoke_repeatedly, _revoke_repeatedly, _pause_holder, _isolate_holder]
    )
    with how(nemesis) as output:
        yield output


@contextlib.contextmanager
def _revoke_repeatedly(nemesis: Nemesis) -> Iterator[str]:
    """Revoke the etcd lease of the manager that runs background jobs, several times.

    The manager notices the loss when it next tries to renew the lease.
    """
    holders = []
    for _ in range(nemesis.random.randrange(2, 6)):
        holder = _find_holder(nemesis, "revoke")
        holders.append(holder.name if holder is not None else "nobody")
        nemesis.sleep(nemesis.random.uniform(*BETWEEN_S))
    yield f"revoked from {' '.join(holders)}"


@contextlib.contextmanager
def _pause_holder(nemesis: Nemesis) -> Iterator[str]:
    """Pause the manager that runs the background jobs until its etcd lease expires.

    Its etcd member keeps running. So the manager can still send its pending writes when it resumes,
    although it is no longer elected.
    """
    holder = _find_holder(nemesis) or nemesis.choose_managers(1)[0]
    pid = holder.pid
    with contextlib.suppress(ProcessLookupError):
        freeze_process(pid)
    try:
        nemesis.sleep(nemesis.random.uniform(*BEYOND_S))
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)
    yield f"{holder.name} was stopped"


@contextlib.contextmanager
def _isolate_holder(nemesis: Nemesis) -> Iterator[str]:
    """Cut the manager that runs background jobs off from the other managers.

    Clients and agents can still reach it.
    """
    holder = _find_holder(nemesis) or nemesis.choose_managers(1)[0]
    others = [manager.name for manager in nemesis.cluster.managers if manager is not holder]
    pairs = [pair for name in others for pair in ((holder.name, name), (name, holder.name))]
    nemesis.cluster.network.set_links(dict.fromkeys(pairs, CUT))
    try:
        nemesis.sleep(nemesis.random.uniform(*BEYOND_S))
    finally:
        nemesis.cluster.network.set_links({})
    yield f"{holder.name} was alone"


@contextlib.contextmanager
def kill_at_rollout(nemesis: Nemesis) -> Iterator[str]:
    """Send SIGKILL to the manager that drives a rollout, just as the rollout reaches more tasks."""
    struck = _find_holder(nemesis) or nemesis.choose_managers(1)[0]
    queried = [manager for manager in nemesis.cluster.fault_managers() if manager is not struck]
    before = _fetch_released_tasks(nemesis, queried)
    until = time.monotonic() + RELEASE_S
    moved = False
    while struck.running and not moved and time.monotonic() < until:
        now = _fetch_released_tasks(nemesis, queried)
        moved = before is not None and now is not None and bool(now - before)
        before = now if now is not None else before
        time.sleep(POLL_S)
    struck.wanted = False
    struck.kill()
    yield f"{struck.name}, {'as tasks were released' if moved else 'nothing was released'}"
    Process.start(struck)
    struck.wanted = True


@contextlib.contextmanager
def expire_file_lease(nemesis: Nemesis) -> Iterator[str]:
    """Disconnect a node until a file's lease expires, and check that the file is wiped.

    Sometimes the agent is also paused while the lease expires. It must then wipe the file after it
    resumes.
    """
    agent = nemesis.random.choice(nemesis.cluster.agents)
    had = agent.read(LEASED, *list_references(LEASED)) is not None
    managers = [manager.name for manager in nemesis.cluster.managers]
    pairs = [pair for name in managers for pair in ((agent.name, name), (name, agent.name))]
    nemesis.cluster.network.set_links(dict.fromkeys(pairs, CUT))
    sleeps = nemesis.random.random() < STOPPED
    try:
        if sleeps:
            agent.pause()
        nemesis.sleep(LEASE_S)
        if sleeps:
            agent.resume()
        until = time.monotonic() + WIPED_S
        while agent.read(LEASED, *list_references(LEASED)) is not None:
            assert time.monotonic() < until, f"{agent.name} keeps a file whose lease is lost"
            nemesis.sleep(POLL_S)
    finally:
        if sleeps:
            agent.resume()
        nemesis.cluster.network.set_links({})
    yield f"{agent.name}{' stopped' if sleeps else ''}, {'wiped' if had else 'had nothing'}"


def _fetch_released_tasks(
    nemesis: Nemesis, queried: list[FaultManager]
) -> set[tuple[str, str, str]] | None:
    """Return the tasks that the unfinished rollouts have reached so far.

    Each task is (rollout id, service, node). The requests go to the managers in `queried`. Returns
    None if none of them responds.
    """
    with contextlib.suppress(ClusterError, OSError, ValueError, KeyError):
        listed = nemesis.cluster.call("GET", "/v1/rollouts", managers=queried).body["rollouts"]
        found: set[tuple[str, str, str]] = set()
        for unfinished in [rollout for rollout in listed if not rollout["finished_at"]]:
            shown = nemesis.cluster.call(
                "GET", f"/v1/rollouts/{unfinished['id']}", managers=queried
            ).body
            released = [target for target in shown["targets"] if target["released"]]
            found |= {(unfinished["id"], target["service"], target["node"]) for target in released}
        return found
    return None


def _find_holder(nemesis: Nemesis, what: str = "holder") -> FaultManager | None:
    """Return the manager that runs background jobs according to etcd, or None if it is unknown.

    `what` is the action for `engine_control`. "holder" only looks the manager up; "revoke" also
    revokes its etcd lease.
    """
    for queried in nemesis.choose_managers(len(nemesis.cluster.managers)):
        output = _run_engine_control(queried, what)
        if output is not None:
            return _find_manager_by_id(nemesis, output)
    return None


def engine_responds(manager: FaultManager) -> bool:
    """Return whether a manager's etcd responds to a read that needs a quorum."""
    return _run_engine_control(manager, "holder") is not None


def _run_engine_control(manager: FaultManager, what: str) -> str | None:
    """Run an `engine_control` action for a manager; return its output, or None on failure."""
    argv = [
        sys.executable,
        "-m",
        "tests.search.faults.engine_control",
        str(manager.engine_socket),
        what,
    ]
    with contextlib.suppress(subprocess.TimeoutExpired):
        done = subprocess.run(argv, capture_output=True, check=False, timeout=CONTROL_S)
        if done.returncode == 0:
            return done.stdout.decode()
    return None


def _find_manager_by_id(nemesis: Nemesis, manager_id: str) -> FaultManager | None:
    with contextlib.suppress(ClusterError, OSError, ValueError, KeyError):
        listed = nemesis.cluster.call("GET", "/v1/managers").body["managers"]
        names = {manager["id"]: manager["name"] for manager in listed}
        return nemesis.cluster.manager(names[manager_id])
    return None
