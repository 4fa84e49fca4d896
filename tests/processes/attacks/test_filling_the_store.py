"""A single caller cannot fill the store by repeating refused or allowed requests."""

import base64
import re
import ssl
from collections.abc import Iterator

import pytest

from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol import wire
from strongroom.cluster.store.records.deliveries import DeliveryRecord
from strongroom.cluster.store.records.kinds import Kind
from tests.harness.clusters.running import Credential, RunningCluster, running_cluster
from tests.harness.security.attacker import (
    Insider,
    RawSession,
    build_anonymous_credential,
    connect_tls,
    enrol_operator,
    join_node,
    send_and_read_all,
)

pytestmark = pytest.mark.threat("T-14")

REFUSED = 2_000
PIPELINED = 200


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=1, engine="etcd") as cluster:
        cluster.create_secret("held", b"v")
        cluster.create_service("red", 20_003, "held")
        yield cluster


@pytest.fixture(scope="module")
def insider(cluster: RunningCluster) -> Insider:
    return Insider.from_cluster(cluster)


def send_repeatedly(connection: ssl.SSLSocket, request: bytes, count: int) -> list[bytes]:
    """Send a request `count` times over one connection, and return the HTTP statuses."""
    found: list[bytes] = []
    while len(found) < count:
        batch = min(PIPELINED, count - len(found))
        connection.sendall(request * batch)
        response, wanted = b"", len(found) + batch
        while response.count(b"HTTP/1.1 ") < batch or not response.endswith(b"}"):
            chunk = connection.recv(1 << 20)
            assert chunk, response[-300:]
            response += chunk
        found += [part[:3] for part in response.split(b"HTTP/1.1 ")[1:]]
        assert len(found) == wanted
    return found


def build_post(path: str, body: bytes) -> bytes:
    head = f"POST {path} HTTP/1.1\r\nhost: x\r\ncontent-length: {len(body)}\r\n\r\n"
    return head.encode() + body


def test_thousands_of_refused_requests_add_few_store_entries(
    cluster: RunningCluster, insider: Insider
) -> None:
    """Otherwise a caller without write access could fill the store with records of its refusals.

    To prove that it can detect growth, the test also checks that accepted writes add entries.
    """
    auditor = enrol_operator(cluster, "auditor", "auditor")
    assert cluster.operator is not None
    api = cluster.managers[0].api
    request = build_post("/v1/tokens", b'{"role":"worker"}')
    before = insider.count_entries()
    with connect_tls(api, auditor.context()) as connection:
        refused = send_repeatedly(connection, request, REFUSED)
    assert set(refused) <= {b"403", b"429"}
    assert refused.count(b"403") > REFUSED // 4
    after = insider.count_entries()
    assert after - before < 200
    with connect_tls(api, cluster.operator.context()) as connection:
        assert send_repeatedly(connection, request, 100) == [b"201"] * 100
    assert insider.count_entries() - after >= 100


def test_flood_of_invalid_join_tokens_adds_few_store_entries(
    cluster: RunningCluster, insider: Insider
) -> None:
    token = "SRTKN-1-" + "a" * 52 + "-" + "a" * 26 + "-" + "a" * 52
    csr = base64.b64encode(make_csr(new_key())).decode()
    body = f'{{"token":"{token}","csr":"{csr}","name":"x"}}'.encode()
    before = insider.count_entries()
    status_codes: list[bytes] = []
    request = build_post("/v1/join", body)
    while b"429" not in status_codes:
        # Pipelined, because sequential requests on a busy machine stay below the rate limit.
        with connect_tls(
            cluster.managers[0].join, build_anonymous_credential(cluster).context(), "127.0.0.9"
        ) as connection:
            status_codes += re.findall(
                rb"HTTP/1.1 (\d+)", send_and_read_all(connection, request * PIPELINED)
            )
    assert set(status_codes) == {b"403", b"429"}
    assert insider.count_entries() - before < 60


def test_node_gets_limited_number_of_certificates_per_session(
    cluster: RunningCluster, insider: Insider
) -> None:
    """Each certificate adds a store entry, so a node could otherwise fill the store."""
    thief, _ = join_node(cluster, "thief")
    before = insider.count_entries()
    session = RawSession(cluster.managers[0], thief)
    session.hello()
    for _ in range(300):
        session.send(wire.SigningRequest(make_csr(new_key())))
    given = [
        message
        for message in session.receive_until_closed()
        if isinstance(message, wire.Certificate)
    ]
    assert 1 <= len(given) <= 10
    assert insider.count_entries() - before < 100


def test_new_sessions_of_a_node_are_rate_limited(cluster: RunningCluster) -> None:
    """Each new session writes to the store, so a node could otherwise fill it by reconnecting."""
    thief, _ = join_node(cluster, "restless")
    opened = 0
    while opened < 500:
        try:
            RawSession(cluster.managers[0], thief).close()
        except ConnectionError:
            break
        opened += 1
    assert 1 <= opened < 500


def test_acknowledgements_for_nonexistent_services_create_no_delivery_records(
    cluster: RunningCluster, insider: Insider
) -> None:
    node = Credential.load_from_node(cluster.agents[0].data_dir)
    [delivery] = insider.read_records(Kind.DELIVERY, DeliveryRecord)
    assert [entry.version for entry in delivery.versions] == [1]
    assert len(delivery.states) == 1
    assert delivery.states[0].acked_at is not None
    before = insider.count_entries()
    session = RawSession(cluster.managers[0], node)
    session.hello()
    while not isinstance(message := session.receive(), wire.Snapshot):
        assert message is not None
    for number in range(200):
        key = wire.VersionKey(f"{number:026}", number)
        result = wire.ServiceResult(f"{number:026}", (key,) * 50, "e" * 1_000, 2**31)
        session.send(wire.Ack(message.revision, (result,), (f"{number:026}",)))
    session.send(wire.LeaseRequest(1))
    while not isinstance(response := session.receive(), wire.Lease):
        assert response is not None
    session.close()
    assert insider.read_records(Kind.DELIVERY, DeliveryRecord) == [delivery]
    assert insider.count_entries() - before < 30
