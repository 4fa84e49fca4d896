"""Test the certificates of services on real nodes: delivery, mutual TLS, renewal and SPIFFE."""

import ssl
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from spiffe import X509Source

from strongroom.cluster.pki.tls import client_context
from strongroom.cluster.protocol.errors import Unauthenticated
from strongroom.cluster.protocol.https_client import request
from tests.harness.clusters.running import (
    TRUST_DOMAIN,
    AgentProcess,
    Process,
    RunningCluster,
    empty_cluster,
    wait_until,
)
from tests.harness.network.ports import find_free_ports
from tests.processes.e2e.mutual_tls import CLIENT, PYTHON, SERVER, run_app

TTL_S = 20.0
RED_UID, BLUE_UID = 28_001, 28_002


_CONNECT = """
import socket, sys
try:
    socket.socket(socket.AF_UNIX).connect(sys.argv[1])
except OSError as error:
    print(type(error).__name__)
else:
    print("connected")
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A cluster of two nodes whose service certificates are valid for only 20 seconds.

    The service `red` runs on both nodes, and the service `blue` on the first.
    """
    with empty_cluster() as running:
        running.initialise(service_ttl_s=TTL_S)
        for _ in range(2):
            running.add_agent()
        running.create_secret("shared", b"one")
        running.create_service("red", RED_UID, "shared", certificate=True, **{"global": True})
        constraint = f"node.name=={running.agents[0].name}"
        running.create_service("blue", BLUE_UID, certificate=True, constraints=[constraint])
        yield running


def load_leaf(mount: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificates((mount / "tls.crt").read_bytes())[0]


def test_service_gets_certificate_key_and_ca_beside_its_secrets(cluster: RunningCluster) -> None:
    keys = set()
    for agent in cluster.agents:
        mount = agent.mount("red")
        for target in ("tls.crt", "tls.key", "ca.crt", "shared"):
            found = (mount / target).stat()
            mode = 0o400 if target == "tls.key" else 0o440
            assert found.st_uid == RED_UID, target
            assert stat.S_IMODE(found.st_mode) == mode, target
        names = (
            load_leaf(mount).extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        )
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
        assert uris == [f"spiffe://{TRUST_DOMAIN}/service/red"]
        assert names.get_values_for_type(x509.DNSName) == ["red", f"red.{TRUST_DOMAIN}"]
        assert (mount / "tls.key").read_bytes().startswith(b"-----BEGIN PRIVATE KEY")
        keys.add((mount / "tls.key").read_bytes())
    assert len(keys) == 2, "each node makes its own"
    # No task failed: the files were mounted only once the certificate was issued.
    assert [task["error"] for task in cluster.ok("GET", "/v1/services/red/tasks")["tasks"]] == [
        "",
        "",
    ]


@pytest.mark.threat("T-18")
def test_service_private_key_is_in_no_file_outside_the_tmpfs(cluster: RunningCluster) -> None:
    agent = cluster.agents[0]
    key_pem = (agent.mount("red") / "tls.key").read_bytes()
    key = serialization.load_pem_private_key(key_pem, None)
    assert isinstance(key, ec.EllipticCurvePrivateKey)
    scalar = key.private_numbers().private_value.to_bytes(32)
    line = key_pem.splitlines()[1]
    mounts = [node.run_dir / "secrets" for node in cluster.agents]
    searched = 0
    for path in cluster.base.rglob("*"):
        if path.is_file() and not any(path.is_relative_to(mount) for mount in mounts):
            content = path.read_bytes()
            searched += len(content)
            assert line not in content, path
            assert scalar not in content, path
            assert scalar.hex().encode() not in content, path
    assert searched > 100_000


@pytest.mark.threat("T-07")
def test_manager_api_refuses_tls_clients_that_present_a_service_certificate(
    cluster: RunningCluster,
):
    (manager, agent) = (cluster.managers[0], cluster.agents[0])
    mount = agent.mount("red")
    assert cluster.operator is not None
    context = client_context(
        cluster.operator.control, (mount / "tls.crt").read_bytes(), (mount / "tls.key").read_bytes()
    )
    with pytest.raises(Unauthenticated):
        request([manager.api], "GET", "/v1/status", context=context, trust_domain=TRUST_DOMAIN)
    assert cluster.call("GET", "/v1/status").status == 200


@pytest.mark.threat("T-31")
def test_mutual_tls_between_replicas_of_a_service_survives_certificate_renewals(
    cluster: RunningCluster,
):
    """No request between the replicas may fail, even during an agent restart or a secret rotation.

    A client with another service's certificate must be rejected.
    """
    near, far = cluster.agents
    (port,) = find_free_ports(1)
    with (
        run_app(cluster, near, "red", SERVER, port) as server,
        run_app(cluster, far, "red", CLIENT, port) as client,
    ):
        wait_until(lambda: any(line.get("echoed") for line in client.lines()), "they talk")
        begun = len(client.lines())
        with run_app(cluster, near, "blue", CLIENT, port) as blue:
            wait_until(lambda: len(blue.lines()) >= 3, "blue tried")
        assert not any(line.get("echoed") for line in blue.lines())
        assert any(line.get("allowed") is False for line in server.lines()), "its chain was good"

        cluster.rotate("shared", b"two")
        assert near.read("red", "shared") == b"two"
        assert far.read("red", "shared") == b"two"
        far.stop()
        far.start()
        wait_until(lambda: len(client.serials()) >= 3, "the server's end was renewed twice")
        wait_until(
            lambda: len({s["serial"] for s in server.lines() if s.get("allowed")}) >= 4,
            "the client's end was renewed three times",
        )
        attempts = client.lines()[begun:]
    assert len(attempts) > 100
    assert [line for line in attempts if not (line.get("echoed") and line.get("red"))] == []


def test_restarted_agent_generates_a_new_tls_private_key_for_a_service(cluster: RunningCluster):
    agent = cluster.agents[0]
    mount = agent.mount("blue")
    before = (mount / "tls.key").read_bytes()
    agent.stop()
    assert (mount / "tls.key").read_bytes() == before
    agent.start()
    wait_until(lambda: (mount / "tls.key").read_bytes() != before, "there is another key")
    context = ssl.create_default_context(cafile=str(mount / "ca.crt"))
    context.load_cert_chain(mount / "tls.crt", mount / "tls.key")


@pytest.mark.threat("T-40")
def test_spiffe_socket_serves_renewed_certificates_only_to_its_service(
    cluster: RunningCluster,
) -> None:
    """The test connects with the unmodified SPIFFE client library from PyPI."""
    agent = cluster.agents[0]
    path = agent.run_dir / "workload" / "red" / "spiffe.sock"
    argv = [agent.argv[0], "spiffe", "--service", "red", "--run-dir", str(agent.run_dir)]
    served = Process("spiffe", argv, cluster.base / "spiffe.log", cluster.env)
    served.start()
    try:
        wait_until(lambda: "spiffe.started" in served.text(), "it serves")
        status = Path(f"/proc/{served.pid}/status").read_text()
        assert f"Uid:\t{RED_UID}\t{RED_UID}\t{RED_UID}\t{RED_UID}\n" in status
        assert "NoNewPrivs:\t1\n" in status
        with X509Source(socket_path=f"unix://{path}", timeout_in_seconds=30) as source:
            first = source.get_x509_context().default_svid
            assert str(first.spiffe_id) == f"spiffe://{TRUST_DOMAIN}/service/red"
            agent.stop()
            agent.start()
            wait_until(
                lambda: (
                    source.get_x509_context().default_svid.leaf.serial_number
                    != first.leaf.serial_number
                ),
                "the next certificate arrives",
            )
        assert try_spiffe_socket(agent, "red", RED_UID, path) == ("connected", "connected")
        assert try_spiffe_socket(agent, "blue", BLUE_UID, path) == (
            "FileNotFoundError",
            "PermissionError",
        )
    finally:
        assert served.stop() == 0


def try_spiffe_socket(agent: AgentProcess, service: str, uid: int, path: Path) -> tuple[str, str]:
    """Try twice to connect to a SPIFFE socket as `service`, and return both outcomes.

    The first attempt runs under `strongroom-agent exec`. The second runs on the host as `uid`, and
    connects to `path`. An outcome is "connected" or the name of the exception.
    """
    inside = [
        agent.argv[0], "exec", "--service", service, "--run-dir", str(agent.run_dir), "--",
        PYTHON, "-I", "-c", _CONNECT, "/run/strongroom/spiffe.sock",
    ]  # fmt: skip
    outside = [PYTHON, "-I", "-c", _CONNECT, str(path)]
    first = subprocess.run(inside, capture_output=True, text=True, check=True, timeout=60)
    second = subprocess.run(
        outside, capture_output=True, text=True, check=True, timeout=60,
        user=uid, group=uid, extra_groups=[],
    )  # fmt: skip
    return first.stdout.strip(), second.stdout.strip()


def test_tls_key_file_is_deleted_when_a_service_is_removed_or_its_certificate_is_disabled(
    cluster: RunningCluster,
) -> None:
    agent = cluster.agents[0]
    constraint = f"node.name=={agent.name}"
    cluster.create_secret("kept", b"kept")
    cluster.create_service("green", 28_003, "kept", certificate=True, constraints=[constraint])
    assert agent.read("green", "tls.key") is not None
    spec = cluster.ok("GET", "/v1/services/green")["spec"]
    response = cluster.ok(
        "PUT", "/v1/services/green", {"spec": {"name": "green", **spec, "certificate": False}}
    )
    cluster.wait_rollout(response["rollout"])
    assert agent.read("green", "tls.key") is None
    assert agent.read("green", "kept") == b"kept"
    response = cluster.ok(
        "PUT", "/v1/services/green", {"spec": {"name": "green", **spec, "certificate": True}}
    )
    cluster.wait_rollout(response["rollout"])
    assert agent.read("green", "tls.key") is not None
    cluster.ok("DELETE", "/v1/services/green")
    wait_until(lambda: agent.read("green", "tls.key") is None, "it is gone")
