"""A node that cannot reach a manager wipes secret files when their leases expire.

This holds even if the node's agent was suspended at the time.
"""

import json
import os
import subprocess
import time
from collections.abc import Iterator

import pytest

from tests.harness.clusters.running import AgentProcess, RunningCluster, running_cluster, wait_until
from tests.harness.components.node import PYTHON
from tests.harness.network.relay import Relay

UID = 26_501
TIMEOUT_S = 60.0
FILES = ("kept", "default", "short", "long")

# This client sends its request at once, and waits for the response without a timeout.
_GET = """
import os, socket, sys
connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
connection.connect(f"/proc/self/fd/{sys.argv[1]}/workload.sock")
connection.sendall(b'{"v":1,"op":"get","name":"short"}\\n')
sys.stdout.buffer.write(connection.makefile("rb").read())
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=2) as running:
        yield running


@pytest.fixture
def relay(cluster: RunningCluster) -> Iterator[Relay]:
    """A TCP relay that the test can cut. It is both agents' only route to their manager."""
    with Relay(cluster.managers[0].api) as relay:
        for agent in cluster.agents:
            agent.stop()
            agent.argv += ["--manager", relay.address]
            agent.start()
        yield relay


def list_mounted_files(agent: AgentProcess) -> set[str]:
    """Return the names of the secret files of the service `lab` that exist on the agent's node."""
    return {name for name in FILES if agent.read("lab", name) is not None}


def request_secret(agent: AgentProcess) -> subprocess.Popen[bytes]:
    """Start a process that asks the agent for the secret `short`, as the service `lab`."""
    directory = os.open(agent.run_dir / "workload" / "lab", os.O_PATH)
    try:
        return subprocess.Popen(
            [PYTHON, "-I", "-c", _GET, str(directory)],
            stdout=subprocess.PIPE, pass_fds=[directory], user=UID, group=UID, cwd="/",
        )  # fmt: skip
    finally:
        os.close(directory)


def read_response(client: subprocess.Popen[bytes]) -> tuple[bool, bytes]:
    """Wait for a `request_secret` process; return whether it succeeded, and the response body."""
    out, _ = client.communicate(timeout=TIMEOUT_S)
    head, _, body = out.partition(b"\n")
    return bool(json.loads(head)["ok"]), body


def has_lease_expired(agent: AgentProcess, lease_s: float) -> bool:
    """Return whether more than `lease_s` seconds have passed since the agent last renewed its
    lease.

    The time counts from when the agent sent the renewal request.
    """
    stored = json.loads((agent.run_dir / "lease.json").read_bytes())
    return time.clock_gettime(time.CLOCK_BOOTTIME) > float(stored["sent_s"]) + lease_s


@pytest.mark.needs_root
@pytest.mark.threat("T-33")
def test_offline_node_wipes_files_with_expired_leases_and_restores_them_on_reconnect(
    cluster: RunningCluster, relay: Relay
) -> None:
    """A lease limits how long a node may keep a secret file without reaching a manager.

    The test also suspends one agent until a lease has expired. That agent must wipe the file as
    soon as it resumes.
    """
    for name in FILES:
        cluster.create_secret(name, name.encode())
    wipe = {"on_lease_loss": "wipe"}
    references = [
        {"source": "kept"},
        {"source": "default", **wipe},
        {"source": "short", **wipe, "lease_s": 30},
        {"source": "long", **wipe, "lease_s": 3600},
    ]
    cluster.create_service("lab", UID, references=references, **{"global": True})
    running, stopped = cluster.agents
    for agent in cluster.agents:
        wait_until(lambda a=agent: list_mounted_files(a) == set(FILES), "all is mounted")  # type: ignore[misc]  # mypy cannot infer a lambda with a default
        assert read_response(request_secret(agent)) == (True, b"short")

    relay.cut()
    stopped.pause()
    wait_until(
        lambda: "short" not in list_mounted_files(running), "the short lease has ended", TIMEOUT_S
    )
    assert list_mounted_files(running) == {"kept", "default", "long"}
    assert not read_response(request_secret(running))[0]

    # The suspended agent cannot wipe. When it resumes, it must refuse the request that is waiting.
    wait_until(
        lambda: has_lease_expired(stopped, 30), "its short lease has ended as well", TIMEOUT_S
    )
    assert list_mounted_files(stopped) == set(FILES)
    client = request_secret(stopped)
    stopped.resume()
    assert not read_response(client)[0]
    wait_until(
        lambda: list_mounted_files(stopped) == {"kept", "default", "long"}, "the late one wipes", 10
    )

    relay.heal()
    for agent in cluster.agents:
        wait_until(lambda a=agent: list_mounted_files(a) == set(FILES), "all is back", TIMEOUT_S)  # type: ignore[misc]  # mypy cannot infer a lambda with a default
        assert read_response(request_secret(agent)) == (True, b"short")
