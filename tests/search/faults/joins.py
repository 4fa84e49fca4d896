"""Injected faults that kill a manager while a node or manager joins, or while a node is evicted."""

import contextlib
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from strongroom.cluster.protocol.errors import ClusterError
from tests.harness.clusters.running import SCRIPTS, Process
from tests.harness.servers.etcd_cluster import require_etcd
from tests.search.faults.cluster import FaultAgent, FaultManager
from tests.search.faults.workload import BOTH, EVERYWHERE

if TYPE_CHECKING:
    from tests.search.faults.nemesis import Nemesis

TIMEOUT_S: Final = 300.0
FILES_S: Final = 20.0
"""How long the test waits for a new node's secret files before it evicts the node anyway."""


@contextlib.contextmanager
def join_agent(nemesis: Nemesis) -> Iterator[str]:
    """Kill a manager while a new node is joining, and retry the join until it succeeds."""
    cluster = nemesis.cluster
    name = nemesis.find_spare_host("n")
    if name is None:
        yield "nobody left"
        return
    agent = FaultAgent(name, cluster.base / name, cluster.env, cluster.network)
    token = _create_token(nemesis, "worker")
    argv = [str(SCRIPTS / "strongroom-agent"), "join", "--name", name]
    argv += ["--data-dir", str(agent.data_dir)]
    for manager in cluster.managers:
        argv += ["--manager", manager.join]
    struck = nemesis.choose_managers(1)[0]
    deadline = time.monotonic() + TIMEOUT_S
    for attempt in range(1000):
        joining = subprocess.Popen(
            agent.host.command(argv),
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=agent.env,
        )
        if attempt == 0:
            threading.Timer(nemesis.random.uniform(0.1, 0.6), _kill, [struck]).start()
        _, output = joining.communicate(token.encode())
        if joining.returncode == 0:
            break
        assert time.monotonic() < deadline, f"{name} cannot join: {output.decode()}"
        nemesis.sleep(0.5)
    cluster.agents.append(agent)
    agent.start()
    yield f"{name}, {struck.name} killed, {attempt + 1} attempts"


@contextlib.contextmanager
def join_manager(nemesis: Nemesis) -> Iterator[str]:
    """Kill a random manager while a new manager is joining, and retry the join until it succeeds.

    The killed manager may be the new manager itself.
    """
    cluster = nemesis.cluster
    name = nemesis.find_spare_host("m")
    if name is None:
        yield "nobody left"
        return
    token = _create_token(nemesis, "manager")
    newcomer = FaultManager(name, cluster.base / name, cluster.env, require_etcd(), cluster.network)
    newcomer.argv += cluster.manager_flags
    newcomer.wanted = False
    newcomer.start()
    struck = nemesis.random.choice([newcomer, *cluster.fault_managers()])
    body = {
        "unlock_key": cluster.unlock_key,
        "token": token,
        "managers": [manager.join for manager in cluster.managers],
    }
    threading.Timer(nemesis.random.uniform(0.1, 3.0), _kill, [struck]).start()
    deadline = time.monotonic() + TIMEOUT_S
    attempts = 0
    output: object = None
    while fetch_manager_state(newcomer) != "serving":
        attempts += 1
        assert time.monotonic() < deadline, (
            f"{name} cannot join: {output}\n{newcomer.text()[-3000:]}"
        )
        if not newcomer.running:
            Process.start(newcomer)
        # Unlock it, as an operator would: it may have joined before it was killed.
        cluster.unlock(newcomer)
        if fetch_manager_state(newcomer) == "serving":
            break
        with contextlib.suppress(ClusterError, OSError, ValueError):
            output = newcomer.admin_steps("/admin/join", body)[-1]
        nemesis.sleep(0.5)
    cluster.managers.append(newcomer)
    newcomer.wanted = True
    yield f"{name}, {struck.name} killed, {attempts} attempts"


@contextlib.contextmanager
def evict_agent(nemesis: Nemesis) -> Iterator[str]:
    """Add a node, wait until it has its secrets, and kill a manager during the node's eviction."""
    cluster = nemesis.cluster
    name = nemesis.find_spare_host("n")
    if name is None:
        yield "nobody left"
        return
    agent = FaultAgent(name, cluster.base / name, cluster.env, cluster.network)
    token = _create_token(nemesis, "worker")
    _repeat(nemesis, lambda: agent.join(token, [manager.join for manager in cluster.managers]))
    cluster.evicted.append(agent)
    agent.start()
    own = _repeat(nemesis, lambda: _create_own_service(nemesis, name))
    files = ((EVERYWHERE, BOTH), (own, own))
    deadline = time.monotonic() + FILES_S
    while any(agent.read(*file) is None for file in files) and time.monotonic() < deadline:
        nemesis.sleep(0.2)
    struck = nemesis.choose_managers(1)[0]
    threading.Timer(nemesis.random.uniform(0.0, 0.5), _kill, [struck]).start()
    cluster.ok("POST", f"/v1/nodes/{name}/evict", {"rotate": True})
    yield f"{name}, {struck.name} killed"


def _create_own_service(nemesis: Nemesis, node: str) -> str:
    """Create a secret and a service that uses it only on `node`; return their shared name.

    The test later checks that evicting the node flagged this secret as compromised. The test's
    other secrets are unsuitable, because frequent rotations retire their flagged versions before
    the check.
    """
    name = f"only-{node}"
    draft = {"name": name, "constraints": [f"node.name=={node}"], "references": [{"source": name}]}
    for path, body in ((f"/v1/secrets?name={name}", name.encode()), ("/v1/services", draft)):
        status = nemesis.cluster.call("POST", path, body).status
        assert status in {HTTPStatus.CREATED, HTTPStatus.CONFLICT}, f"{path}: {status}"
    return name


def _create_token(nemesis: Nemesis, role: str) -> str:
    created = _repeat(nemesis, lambda: nemesis.cluster.ok("POST", "/v1/tokens", {"role": role}))
    return str(created["token"])


def _repeat[T](nemesis: Nemesis, attempt: Callable[[], T]) -> T:
    """Call `attempt` until it raises no AssertionError, for up to `TIMEOUT_S` seconds.

    Retries are needed because the managers may still be restarting after the previous fault.
    """
    deadline = time.monotonic() + TIMEOUT_S
    while time.monotonic() < deadline:
        with contextlib.suppress(AssertionError):
            return attempt()
        nemesis.sleep(0.5)
    return attempt()


def fetch_manager_state(manager: FaultManager) -> str:
    """Return a manager's state, or "" while it does not respond."""
    with contextlib.suppress(ClusterError, OSError, ValueError):
        return str(manager.admin("GET", "/admin/status").body.get("state", ""))
    return ""


def _kill(manager: FaultManager) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.kill(manager.pid, signal.SIGKILL)
