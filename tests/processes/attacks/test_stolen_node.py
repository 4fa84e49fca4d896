"""A stolen node key gives access only to that node's secrets, and only until it is revoked."""

import base64
import contextlib
import ssl
import subprocess
from collections.abc import Iterator

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.api.peer import CONNECTIONS_PER_PEER
from strongroom.cluster.pki.csr import (
    key_from_pem,
    key_to_pem,
    make_csr,
    new_key,
    sign_return_request,
)
from strongroom.cluster.pki.tls import server_context
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.https_client import request
from tests.harness.clusters.issuing import request_secret
from tests.harness.clusters.running import (
    SCRIPTS,
    TRUST_DOMAIN,
    AgentProcess,
    Credential,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.harness.components.serving import Receive, Scope, Send, run_listener
from tests.harness.security.attacker import (
    RawSession,
    build_hello,
    call_join_listener,
    connect_tls,
    join_node,
    send_and_read_all,
)

OWN, OTHER = b"own-value-5f2c", b"other-value-81ab"


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A cluster with nodes n1 and n2, each with its own secret. Tests steal n1's private key."""
    with running_cluster(agents=2) as cluster:
        for node, service, value in (("n1", "red", OWN), ("n2", "blue", OTHER)):
            cluster.create_secret(f"{service}-secret", value)
            cluster.create_service(
                service, 20_001, f"{service}-secret", constraints=[f"node.name=={node}"]
            )
        yield cluster


@pytest.fixture(scope="module")
def stolen(cluster: RunningCluster) -> Credential:
    return Credential.load_from_node(cluster.agents[0].data_dir)


def receive_until_snapshot(session: RawSession) -> list[wire.FromManager]:
    """Return the manager's messages up to the first snapshot of the node's assigned services."""
    messages: list[wire.FromManager] = []
    while not (messages and isinstance(messages[-1], wire.Snapshot)):
        message = session.receive()
        assert message is not None, "the session ended before its snapshot"
        messages.append(message)
    return messages


@pytest.mark.threat("T-05")
def test_stolen_node_key_fetches_only_secrets_of_that_node(
    cluster: RunningCluster, stolen: Credential
) -> None:
    """A request for another node's secret must get the same error as one for a nonexistent secret.
    Otherwise the thief could find out which secrets exist.
    """

    def request_as_thief(service: str, secret: str) -> tuple[int, object]:
        response = request_secret(cluster, service, secret, stolen)
        return response.status, response.body.get("value", response.body)

    blue = cluster.ok("GET", "/v1/secrets/blue-secret")["id"]
    assert request_as_thief("red", "red-secret") == (200, OWN)
    refused = {
        repr(request_as_thief(*names))
        for names in (
            ("blue", "blue-secret"),
            ("red", "blue-secret"),
            ("blue", "red-secret"),
            ("red", blue),
            ("red", "../blue/blue-secret"),
            ("red", "RED-SECRET"),
            ("red", "red-secret\x00"),
            ("red", ""),
            ("", "red-secret"),
            ("no-such", "no-such"),
        )
    }
    assert len(refused) == 1
    assert refused.pop().startswith("(403")


@pytest.mark.threat("T-05")
def test_forged_session_messages_reveal_no_secret_of_another_node(
    cluster: RunningCluster, stolen: Credential
) -> None:
    blue = str(cluster.ok("GET", "/v1/secrets/blue-secret")["id"])
    blue_service = str(cluster.ok("GET", "/v1/services/blue")["id"])
    session = RawSession(cluster.managers[0], stolen)
    session.hello(held=(wire.VersionKey(blue, 1),))
    messages = receive_until_snapshot(session)
    forged = wire.ServiceResult(blue_service, (wire.VersionKey(blue, 1),), "", 1)
    snapshot = messages[-1]
    assert isinstance(snapshot, wire.Snapshot)
    session.send(wire.Ack(snapshot.revision, (forged,), (blue_service,)))
    session.send(wire.Resync((wire.VersionKey(blue, 1),)))
    messages += receive_until_snapshot(session)
    # A rotation of the other's secret wakes nobody here.
    cluster.rotate("blue-secret", OTHER + b"-2")
    session.send(wire.Resync(()))
    messages += receive_until_snapshot(session)
    session.close()
    assert set(session.decrypt_values(messages).values()) == {OWN}
    assert {
        entry.name for m in messages if isinstance(m, wire.Snapshot) for entry in m.services
    } == {"red"}
    for word in (OTHER, b"blue"):
        assert all(word not in wire.encode(message) for message in messages)
    (task,) = cluster.ok("GET", "/v1/services/blue/tasks")["tasks"]
    assert [entry["version_mounted"] for entry in task["references"]] == [2]


@pytest.mark.threat("T-28")
def test_node_cannot_rejoin_with_forged_signature(
    cluster: RunningCluster, stolen: Credential
) -> None:
    """A node that rejoins proves its identity by signing its certificate request with its previous
    private key. Without that check, anyone with its public certificate could impersonate it.
    """
    leaf = base64.b64encode(ssl.PEM_cert_to_DER_cert(extract_leaf_pem(stolen.chain_pem))).decode()
    csr = make_csr(new_key())
    signed = sign_return_request(key_from_pem(stolen.key_pem), csr)
    other = sign_return_request(new_key(), csr)
    for request_of, signature in ((csr, other), (make_csr(new_key()), signed), (csr, b"")):
        body = {
            "csr": base64.b64encode(request_of).decode(),
            "certificate": leaf,
            "signature": base64.b64encode(signature).decode(),
        }
        response = call_join_listener(cluster, cluster.managers[0], "POST", "/v1/return", body)
        assert response.status == 403, response.body


def extract_leaf_pem(chain: bytes) -> str:
    """Return the first certificate of a PEM chain."""
    text = chain.decode()
    end = "-----END CERTIFICATE-----\n"
    return text[: text.index(end) + len(end)]


# --- a false manager -----------------------------------------------------------------------------


async def serve_as_false_manager(scope: Scope, receive: Receive, send: Send) -> None:
    """Impersonate a manager, as an ASGI application that records the path of each request.

    HTTP requests get status 200. An agent that connects is ordered to erase its secrets.
    """
    REQUESTED_PATHS.append(str(scope.get("path", scope["type"])))
    if scope["type"] == "websocket":
        await receive()
        await send({"type": "websocket.accept"})
        await send({"type": "websocket.send", "bytes": wire.encode(wire.Wipe("evicted"))})
        return
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b'{"secrets": []}'})


REQUESTED_PATHS: list[str] = []


@pytest.mark.threat("T-08")
def test_agent_rejects_impostor_manager_that_presents_a_node_certificate(
    cluster: RunningCluster, stolen: Credential
) -> None:
    agent = cluster.agents[1]
    REQUESTED_PATHS.clear()
    with run_listener(
        serve_as_false_manager, server_context(stolen.chain_pem, stolen.key_pem, None)
    ) as false:
        agent.stop()
        led = AgentProcess(agent.name, agent.base, agent.env)
        led.argv += ["--manager", false.endpoint]
        led.log = agent.base / "led-astray.log"
        led.start()
        try:
            wait_until(lambda: led.text().count("link.not_opened") >= 3, "the agent tries")
        finally:
            led.stop()
    assert REQUESTED_PATHS == []
    assert "its certificate does not verify" in led.text()
    assert agent.read("blue", "blue-secret").startswith(OTHER)
    agent.start()
    wait_until(lambda: cluster.node("n2")["state"] == "ready", "the agent is back")


@pytest.mark.threat("T-08")
def test_cli_rejects_impostor_manager_that_presents_a_node_certificate(
    cluster: RunningCluster, stolen: Credential
) -> None:
    assert cluster.operator is not None
    REQUESTED_PATHS.clear()
    with run_listener(
        serve_as_false_manager, server_context(stolen.chain_pem, stolen.key_pem, None)
    ) as false:
        with pytest.raises(ClusterError):
            request(
                [false.endpoint], "POST", "/v1/secrets?name=x", body=OTHER,
                context=cluster.operator.context(), trust_domain=TRUST_DOMAIN,
            )  # fmt: skip
        assert REQUESTED_PATHS == []
        careless = cluster.operator.context()
        careless.verify_mode = ssl.CERT_NONE
        assert request([false.endpoint], "GET", "/v1/secrets", context=careless).status == 200
    assert REQUESTED_PATHS == ["/v1/secrets"]


# --- removed -------------------------------------------------------------------------------------


@pytest.mark.threat("T-10")
def test_removed_node_is_disconnected_and_told_to_erase_its_secrets(cluster: RunningCluster):
    """The node's certificate has not expired, so the manager itself must close every connection
    that the node still has open, including idle ones.
    """
    thief, _ = join_node(cluster, "n3")
    manager = cluster.managers[0]
    session, silent = (RawSession(manager, thief) for _ in range(2))
    session.hello()
    receive_until_snapshot(session)
    silent.hello()
    with (
        connect_tls(manager.api, thief.context()) as idle,
        connect_tls(manager.api, thief.context()) as waiting,
    ):
        idle.sendall(b"GET /openapi.json HTTP/1.1\r\nhost: x\r\n\r\n")
        assert idle.recv(12) == b"HTTP/1.1 200"
        waiting.sendall(b"POST /v1/issue HTTP/1.1\r\nhost: x\r\ncontent-length: 100\r\n\r\n{")
        cluster.ok("DELETE", "/v1/nodes/n3")
        assert any(isinstance(message, wire.Wipe) for message in session.receive_until_closed())
        assert any(isinstance(message, wire.Wipe) for message in silent.receive_until_closed())
        send_and_read_all(idle, b"")
        assert b"200" not in send_and_read_all(waiting, b"")[:15]
    # A new session learns of the eviction too, so that an agent that was offline also wipes.
    later = RawSession(manager, thief)
    later.send(build_hello())
    (refusal,) = later.receive_until_closed()
    assert isinstance(refusal, wire.Refusal)
    assert refusal.code == "evicted"
    assert request_secret(cluster, "red", "red-secret", thief).body["code"] == "evicted"


@pytest.mark.threat("T-10")
def test_stolen_node_certificate_is_refused_once_the_node_has_renewed_it_twice(
    cluster: RunningCluster,
):
    """Managers accept only a node's newest two certificates, so a stolen copy stops working after
    two renewals, even if it has not expired.
    """
    thief, _ = join_node(cluster, "n4")
    renewed = thief
    for turn in range(3):
        status = request_secret(cluster, "x", "x", thief).status
        assert status == (401 if turn == 2 else 403)
        renewed = renew_certificate(cluster, renewed)
    assert request_secret(cluster, "x", "x", renewed).status == 403


def renew_certificate(cluster: RunningCluster, credential: Credential) -> Credential:
    """Connect to the manager as the node with `credential`; return a new certificate and key."""
    session = RawSession(cluster.managers[0], credential)
    session.hello()
    renewed = request_certificate(session, credential)
    session.close()
    return renewed


def request_certificate(session: RawSession, credential: Credential) -> Credential:
    """Request a new certificate over the session, and return it with its key."""
    key = new_key()
    session.send(wire.SigningRequest(make_csr(key)))
    while not isinstance(message := session.receive(), wire.Certificate):
        assert message is not None
    certificates = [x509.load_der_x509_certificate(der) for der in message.chain]
    pem = b"".join(certificate.public_bytes(Encoding.PEM) for certificate in certificates)
    return Credential(pem, key_to_pem(key), credential.control)


# tests/unit/api/test_limits_fair_shares.py keeps others served without a cluster around it.
@pytest.mark.threat("T-72")
def test_node_that_floods_manager_with_requests_can_be_removed(cluster: RunningCluster) -> None:
    """A node could try to block its own removal by keeping a manager busy with unfinished requests.

    To get around the connection limit, the attacking node renews its certificate repeatedly, and
    opens more connections with each new one.
    """
    thief, _ = join_node(cluster, "n5")
    api = cluster.managers[0].api
    session = RawSession(cluster.managers[0], thief)
    session.hello()
    with contextlib.ExitStack() as stack:
        for turn in range(5):
            thief = request_certificate(session, thief) if turn else thief
            context = thief.context()
            for _ in range(CONNECTIONS_PER_PEER):
                with contextlib.suppress(OSError):
                    connection = stack.enter_context(connect_tls(api, context))
                    connection.sendall(
                        b"POST /v1/issue HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\n"
                    )
        assert cluster.call("DELETE", "/v1/nodes/n5").status == 200


# --- red, inside the agent's own namespaces ------------------------------------------------------

REACH = """
import os, socket, sys
for path in sys.argv[2:]:
    try:
        if path.endswith(".sock"):
            with socket.socket(socket.AF_UNIX) as s:
                s.connect(path)
        elif os.path.isdir(path):
            os.listdir(path)[0]
        else:
            open(path).close()
        print("reached", path)
    except (OSError, IndexError):  # a cover is an empty directory
        pass
import ssl
try:
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    host, port = sys.argv[1].split(":")
    with context.wrap_socket(socket.create_connection((host, int(port)), 10)) as s:
        s.sendall(b"GET /v1/secrets HTTP/1.1\\r\\nhost: x\\r\\n\\r\\n")
        answer = s.recv(100)
        if answer:
            print("answered", answer)
except OSError:
    pass
print(open("/run/secrets/red-secret").read())
"""


@pytest.mark.threat("T-19")
@pytest.mark.needs_root
def test_service_cannot_reach_files_or_sockets_of_agent_and_manager(
    cluster: RunningCluster,
) -> None:
    agent = cluster.agents[0]
    paths = [
        agent.data_dir,
        *sorted(agent.data_dir.iterdir()),
        agent.run_dir / "control.sock",
        agent.run_dir / "secrets",
        agent.run_dir / "secrets" / "red",
        cluster.managers[0].admin_socket,
        cluster.managers[0].base / "data" / "seal",
    ]
    assert len(paths) > 7
    assert all(path.exists() for path in paths)
    own = [str(SCRIPTS / "strongroom-agent"), "exec", "--run-dir", str(agent.run_dir)]
    script = ["/usr/bin/python3", "-I", "-c", REACH]
    arguments = [cluster.managers[0].api, *map(str, paths)]
    done = subprocess.run(
        [*own, "--service", "red", "--", *script, *arguments],
        capture_output=True, text=True, env=agent.env, check=False,
    )  # fmt: skip
    assert done.stdout.strip() == OWN.decode(), done.stdout + done.stderr
    # The control: root, outside, reaches every one of them.
    root = subprocess.run([*script, *arguments], capture_output=True, text=True, check=False)
    assert root.stdout.count("reached") == len(paths), root.stdout + root.stderr
