"""etcd's ports refuse outsiders, and a manager without quorum serves no secrets to nodes."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from strongroom.cluster.pki.ca import Authority, issue_engine_certificate
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.identity import Kind as IdentityKind
from tests.harness.clusters.issuing import request_secret
from tests.harness.clusters.running import (
    Credential,
    ManagerProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.harness.host.frozen import freeze_process
from tests.harness.security.attacker import (
    Insider,
    RawSession,
    build_hello,
    request_peer_port,
)

NOBODY = 65_534


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=1, engine="etcd") as cluster:
        yield cluster


@pytest.fixture
def majority() -> Iterator[RunningCluster]:
    """A cluster of three managers and one node that has a secret."""
    with running_cluster(managers=3, agents=1, engine="etcd") as cluster:
        cluster.create_secret("held", b"held-value-41cd")
        cluster.create_service("red", 20_003, "held", replicas=1)
        yield cluster


@pytest.mark.threat("T-07")
def test_etcd_peer_port_accepts_only_certificates_from_the_etcd_ca(cluster: RunningCluster) -> None:
    insider = Insider.from_cluster(cluster)
    assert cluster.operator is not None
    callers = {
        "nobody": None,
        "node": Credential.load_from_node(cluster.agents[0].data_dir),
        "service": insider.issue(IdentityKind.SERVICE, "red"),
        "operator": cluster.operator,
        "manager": insider.manager_credential(),
    }
    for name, credential in callers.items():
        assert request_peer_port(cluster, credential) == b"", name
    contents = insider.contents
    authority = Authority.from_der(contents.engine_ca_certificate, contents.engine_ca_key)
    chain, key = issue_engine_certificate(authority, "m1", ["127.0.0.1"])
    proper = Credential(chain, key, ())
    assert request_peer_port(cluster, proper).startswith(b"HTTP/1.1 200")


@pytest.mark.threat("T-07")
@pytest.mark.needs_root
def test_etcd_serves_clients_only_on_root_only_unix_socket(cluster: RunningCluster) -> None:
    for manager in cluster.managers:
        directory = manager.base / "run" / "engine"
        (path,) = directory.glob("*.sock:0")
        assert directory.stat().st_mode & 0o077 == 0
        script = (
            "import socket, sys\ns = socket.socket(socket.AF_UNIX)\ns.connect(sys.argv[1])\n"
            "print('connected')"
        )
        command = ["/usr/bin/python3", "-I", "-c", script, str(path)]
        identity = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        refused = subprocess.run([*identity, *command], capture_output=True, check=False)
        assert b"PermissionError" in refused.stderr
        allowed = subprocess.run(command, capture_output=True, check=False)
        assert allowed.stdout == b"connected\n"
    assert list_listening_ports(cluster) == {
        port
        for manager in cluster.managers
        for port in (manager.api_port, manager.join_port, manager.peer_port)
    }


def list_listening_ports(cluster: RunningCluster) -> set[int]:
    """Return the TCP ports on which the managers and their etcd processes listen."""
    inodes = set()
    for pid in (pid for manager in cluster.managers for pid in list_pids(manager)):
        for link in Path(f"/proc/{pid}/fd").iterdir():
            try:
                target = str(link.readlink())
            except OSError:
                continue
            if target.startswith("socket:["):
                inodes.add(target[8:-1])
    ports = set()
    for table in ("tcp", "tcp6"):
        for line in Path(f"/proc/net/{table}").read_text().splitlines()[1:]:
            fields = line.split()
            if fields[3] == "0A" and fields[9] in inodes:
                ports.add(int(fields[1].rpartition(":")[2], 16))
    return ports


def list_pids(manager: ManagerProcess) -> list[int]:
    """Return the pids of a manager and of its children."""
    tasks = Path(f"/proc/{manager.pid}/task").iterdir()
    children = [(task / "children").read_text().split() for task in tasks]
    return [manager.pid, *(int(child) for found in children for child in found)]


# --- cut off from the majority -------------------------------------------------------------------

SECRET_BEARING = (wire.Lease, wire.Values, wire.Snapshot, wire.Delta, wire.Certificate)


@pytest.mark.threat("T-09")
def test_manager_without_quorum_gives_nodes_no_secrets_leases_or_certificates(
    majority: RunningCluster,
) -> None:
    """A manager without a quorum cannot know whether a node was removed, so it must refuse it.

    To prove that the node's requests are valid, the test also sends them while there is a quorum.
    """
    cluster = majority
    minority, *others = cluster.managers
    thief = Credential.load_from_node(cluster.agents[0].data_dir)
    cluster.agents[0].kill()
    with keep_frozen(*others):
        assert minority.admin("GET", "/v1/nodes").status == 200
        assert_nothing_is_issued(cluster, minority, thief)
    wait_until(lambda: is_issued(cluster, minority, thief), "the manager issues again")
    session = RawSession(minority, thief)
    session.hello()
    assert receives_message(session, wire.Snapshot)
    session.send(wire.LeaseRequest(1))
    assert receives_message(session, wire.Lease)
    session.close()

    with keep_frozen(minority):
        response = cluster.call("DELETE", "/v1/nodes/n1", managers=[others[0]])
        assert response.status == 200, response.body
        freeze_managers(others)
    try:
        assert_nothing_is_issued(cluster, minority, thief)
    finally:
        resume_managers(others)
    wait_until(
        lambda: request_held_secret(cluster, minority, thief) == (403, "evicted"),
        "the removal is heard of",
    )


def assert_nothing_is_issued(
    cluster: RunningCluster, manager: ManagerProcess, thief: Credential
) -> None:
    """Assert that `manager` gives no secret, lease or certificate to the node credential `thief`.

    Both the HTTP API and the WebSocket connection that agents use are tried.
    """
    session = RawSession(manager, thief)
    session.send(build_hello())
    session.send(wire.LeaseRequest(2))
    session.send(wire.Resync(()))
    session.send(wire.SigningRequest(make_csr(new_key())))
    status, code = request_held_secret(cluster, manager, thief)
    assert status in {403, 503}, code
    while (message := session.receive(timeout_s=5.0)) is not None:
        assert not isinstance(message, SECRET_BEARING), message
    session.close()


def request_held_secret(
    cluster: RunningCluster, manager: ManagerProcess, credential: Credential
) -> tuple[int, str]:
    """Request a secret as the node with `credential`; return the HTTP status and the error code."""
    response = request_secret(cluster, "red", "held", credential, [manager])
    return response.status, str(response.body.get("code", ""))


def is_issued(cluster: RunningCluster, manager: ManagerProcess, credential: Credential) -> bool:
    return request_held_secret(cluster, manager, credential) == (200, "")


def receives_message(session: RawSession, kind: type[wire.FromManager]) -> bool:
    """Return whether a message of type `kind` arrives before the session ends."""
    while (message := session.receive()) is not None:
        if isinstance(message, kind):
            return True
    return False


def freeze_managers(managers: Sequence[ManagerProcess]) -> None:
    """Suspend the managers' processes and their etcd members."""
    for manager in managers:
        for pid in list_pids(manager):
            freeze_process(pid)


def resume_managers(managers: Sequence[ManagerProcess]) -> None:
    """Resume the suspended managers and their etcd members."""
    for manager in managers:
        for pid in list_pids(manager):
            os.kill(pid, signal.SIGCONT)


@contextlib.contextmanager
def keep_frozen(*managers: ManagerProcess) -> Iterator[None]:
    """Suspend the managers for the duration of the `with` block."""
    freeze_managers(managers)
    try:
        yield
    finally:
        resume_managers(managers)
