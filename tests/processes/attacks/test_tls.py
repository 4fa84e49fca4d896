"""Attacks on the TLS handshake, over real sockets.

Each test also shows that the attack succeeds with a weakened TLS context. The tests weaken contexts
by hand, because the product has no such switch.
"""

import contextlib
import json
import socket
import ssl
from collections.abc import Callable
from datetime import timedelta

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.api.peer import ConnectionRegistry
from strongroom.cluster.host.system import Clock
from strongroom.cluster.pki import tls
from strongroom.cluster.pki.ca import Authority
from strongroom.cluster.pki.csr import key_from_pem
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol.errors import PermissionDenied, Unauthenticated, Unavailable
from strongroom.cluster.protocol.https_client import Response, request
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import (
    CLIENT,
    SERVER,
    TRUST_DOMAIN,
    ClusterAuthority,
    Credential,
)
from tests.harness.components.serving import Receive, RunningListener, Scope, Send, run_listener
from tests.harness.fakes.clock import ManualClock

NO_CHECK_TIME = ssl.VerifyFlags(0x200000)
"""X509_V_FLAG_NO_CHECK_TIME, which Python does not name."""

Weaken = Callable[[ssl.SSLContext], object]


async def respond_ok(scope: Scope, receive: Receive, send: Send) -> None:
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"ok"})


@pytest.fixture(scope="module")
def cluster() -> ClusterAuthority:
    return ClusterAuthority()


@pytest.fixture(scope="module")
def manager(cluster: ClusterAuthority) -> Credential:
    return cluster.issue(Kind.MANAGER, "m1")


def build_context(cluster: ClusterAuthority, manager: Credential) -> ssl.SSLContext:
    return tls.server_context(manager.chain_pem, manager.key_pem, cluster.control_der)


def build_weak_context(
    cluster: ClusterAuthority, manager: Credential, weaken: Weaken
) -> ssl.SSLContext:
    context = build_context(cluster, manager)
    weaken(context)
    return context


def call(
    cluster: ClusterAuthority, server: RunningListener, credential: Credential | None
) -> Response:
    chain, key = (
        (credential.chain_pem, credential.key_pem) if credential is not None else (None, None)
    )
    context = tls.client_context(cluster.control_der, chain, key)
    return request([server.endpoint], "GET", "/", context=context, trust_domain=TRUST_DOMAIN)


def assert_refused(
    cluster: ClusterAuthority, server: RunningListener, credential: Credential | None
) -> None:
    with pytest.raises(Unauthenticated):
        call(cluster, server, credential)
    assert call(cluster, server, cluster.issue(Kind.NODE)).status == 200


def trust_root(cluster: ClusterAuthority) -> Weaken:
    return lambda context: context.load_verify_locations(cadata=cluster.root_der)


# --- who may connect to 7443 ---------------------------------------------------------------------


@pytest.mark.threat("T-07")
@pytest.mark.control("T-07", without="cluster/pki/tls.py::server_context")
def test_manager_refuses_service_certificate_as_client(
    cluster: ClusterAuthority, manager: Credential
) -> None:
    service = cluster.issue(Kind.SERVICE, "red")
    with run_listener(respond_ok, build_context(cluster, manager)) as server:
        assert_refused(cluster, server, service)
    with run_listener(
        respond_ok, build_weak_context(cluster, manager, trust_root(cluster))
    ) as server:
        assert call(cluster, server, service).status == 200


@pytest.mark.threat("T-12")
def test_manager_refuses_certificate_signed_directly_by_root_ca(
    cluster: ClusterAuthority, manager: Credential
) -> None:
    stray = cluster.issue(Kind.OPERATOR, "eve", authority=cluster.root)
    with run_listener(respond_ok, build_context(cluster, manager)) as server:
        assert_refused(cluster, server, stray)
    with run_listener(
        respond_ok, build_weak_context(cluster, manager, trust_root(cluster))
    ) as server:
        assert call(cluster, server, stray).status == 200


@pytest.mark.threat("T-12")
@pytest.mark.control("T-12", without="cluster/pki/tls.py::server_context")
def test_manager_refuses_certificate_of_another_cluster(
    cluster: ClusterAuthority, manager: Credential
) -> None:
    other = ClusterAuthority()
    foreign = other.issue(Kind.OPERATOR, "admin")
    with run_listener(respond_ok, build_context(cluster, manager)) as server:
        assert_refused(cluster, server, foreign)
    both = tls.server_context(
        manager.chain_pem, manager.key_pem, [*cluster.control_der, *other.control_der]
    )
    with run_listener(respond_ok, both) as server:
        assert call(cluster, server, foreign).status == 200


@pytest.mark.threat("T-12")
def test_manager_refuses_client_without_certificate(
    cluster: ClusterAuthority, manager: Credential
) -> None:
    with run_listener(respond_ok, build_context(cluster, manager)) as server:
        assert_refused(cluster, server, None)
    with run_listener(
        respond_ok, tls.server_context(manager.chain_pem, manager.key_pem, None)
    ) as server:
        assert call(cluster, server, None).status == 200


@pytest.mark.threat("T-12")
def test_manager_refuses_expired_client_certificate(
    cluster: ClusterAuthority, manager: Credential
) -> None:
    past = ManualClock(Clock().now() - timedelta(hours=2))
    expired = cluster.issue(Kind.NODE, clock=past)
    with run_listener(respond_ok, build_context(cluster, manager)) as server:
        assert_refused(cluster, server, expired)

    def forget_time(context: ssl.SSLContext) -> None:
        context.verify_flags |= NO_CHECK_TIME

    timeless = build_weak_context(cluster, manager, forget_time)
    with run_listener(
        respond_ok, timeless, registry=ConnectionRegistry(TRUST_DOMAIN, past)
    ) as server:
        assert call(cluster, server, expired).status == 200
    # The register checks the date as well: with OpenSSL's check off it alone refuses.
    with run_listener(respond_ok, timeless) as server, pytest.raises(Unauthenticated):
        call(cluster, server, expired)


@pytest.mark.threat("T-12")
def test_manager_refuses_certificate_signed_by_node_key(
    cluster: ClusterAuthority, manager: Credential
) -> None:
    node = cluster.forge(["spiffe://lab.test/node/n1"], uses=[CLIENT])
    promoted = sign_with(cluster, node)
    genuine = cluster.issue(Kind.OPERATOR, "admin")
    with run_listener(respond_ok, build_context(cluster, manager)) as server:
        assert_refused(cluster, server, promoted)
        assert call(cluster, server, genuine).status == 200


def sign_with(cluster: ClusterAuthority, node: Credential) -> Credential:
    """Return a forged operator certificate that is signed with a node's key."""
    leaf = cluster.issue(
        Kind.OPERATOR, "admin", authority=Authority(node.certificate, key_from_pem(node.key_pem))
    )
    chain = leaf.chain_pem + cluster.control.certificate.public_bytes(Encoding.PEM)
    return Credential(leaf.certificate, chain, leaf.key_pem)


def test_manager_accepts_client_certificate_chain_that_ends_at_its_intermediate_ca(
    cluster: ClusterAuthority, manager: Credential
) -> None:
    """The manager's TLS trust store has the intermediate CA, but not the root CA. Unless OpenSSL is
    told to accept a chain that stops short of a root, it rejects every valid client.
    """
    node = cluster.issue(Kind.NODE)
    with run_listener(respond_ok, build_context(cluster, manager)) as server:
        assert call(cluster, server, node).status == 200

    def whole_chain(context: ssl.SSLContext) -> None:
        context.verify_flags &= ~ssl.VERIFY_X509_PARTIAL_CHAIN

    with (
        run_listener(respond_ok, build_weak_context(cluster, manager, whole_chain)) as server,
        pytest.raises(Unauthenticated),
    ):
        call(cluster, server, node)


def test_tls_1_2_is_refused(cluster: ClusterAuthority, manager: Credential) -> None:
    node = cluster.issue(Kind.NODE)
    old = tls.client_context(cluster.control_der, node.chain_pem, node.key_pem)
    old.minimum_version = ssl.TLSVersion.TLSv1_2
    old.maximum_version = ssl.TLSVersion.TLSv1_2

    def send_request(server: RunningListener) -> Response:
        return request([server.endpoint], "GET", "/", context=old, trust_domain=TRUST_DOMAIN)

    with (
        run_listener(respond_ok, build_context(cluster, manager)) as server,
        pytest.raises(Unavailable),
    ):
        send_request(server)

    def allow_old(context: ssl.SSLContext) -> None:
        context.minimum_version = ssl.TLSVersion.TLSv1_2

    with run_listener(respond_ok, build_weak_context(cluster, manager, allow_old)) as server:
        assert send_request(server).status == 200


# --- resumption ----------------------------------------------------------------------------------


def request_with_session(
    server: RunningListener, client: ssl.SSLContext, session: ssl.SSLSession | None
) -> tuple[bytes, bool, ssl.SSLSession | None]:
    """Send an HTTPS request on a new connection that tries to resume the TLS session `session`.

    Return the first bytes of the response, whether the session was resumed, and the connection's
    TLS session.
    """
    with (
        socket.create_connection(("127.0.0.1", server.port), timeout=30) as plain,
        client.wrap_socket(plain, server_hostname="m1", session=session) as connection,
    ):
        response = b""
        with contextlib.suppress(ConnectionError):
            connection.sendall(b"GET / HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n")
            response = connection.recv(100)
        return response, bool(connection.session_reused), connection.session


@pytest.mark.threat("T-13")
@pytest.mark.parametrize("tickets", [0, 2])
@pytest.mark.control("T-13", without="cluster/pki/tls.py::server_context")
def test_client_certified_by_a_replaced_ca_cannot_resume_its_tls_session(
    cluster: ClusterAuthority, manager: Credential, tickets: int
) -> None:
    """Resuming a TLS session skips the client certificate check. If the manager issued session
    tickets, a client could therefore still connect after its CA is no longer trusted.
    """
    later = cluster.create_control_authority()
    trusted = [later.to_der()[0]]
    probe = cluster.issue(Kind.MANAGER, "m1", authority=later)
    node = cluster.issue(Kind.NODE)
    before = build_context(cluster, manager)
    after = tls.server_context(probe.chain_pem, probe.key_pem, trusted)
    if tickets:
        before.num_tickets = after.num_tickets = tickets
    else:
        assert before.num_tickets == after.num_tickets == 0
    live = tls.LiveContext(before)
    client = tls.client_context([*cluster.control_der, *trusted], node.chain_pem, node.key_pem)
    with run_listener(respond_ok, live.front) as server:
        response, _, session = request_with_session(server, client, None)
        assert b"200" in response
        rehearsal = tls.client_context(trusted, probe.chain_pem, probe.key_pem)
        server.call(lambda: live.reload(after, rehearsal, TRUST_DOMAIN))
        response, resumed, _ = request_with_session(server, client, session)
        if tickets:
            assert resumed
            assert b"200" in response
        else:
            assert response == b""
            assert resumed is False


# --- who may serve -------------------------------------------------------------------------------


def build_context_as(cluster: ClusterAuthority, credential: Credential) -> ssl.SSLContext:
    return tls.server_context(credential.chain_pem, credential.key_pem, None)


@pytest.mark.threat("T-08")
def test_client_refuses_server_with_node_certificate(cluster: ClusterAuthority) -> None:
    with run_listener(respond_ok, build_context_as(cluster, cluster.issue(Kind.NODE))) as server:
        with pytest.raises(Unavailable, match="certificate does not verify"):
            call(cluster, server, None)
        # Control: without verification the same server is believed.
        response = request([server.endpoint], "GET", "/", context=tls.unverified_context())
        assert response.status == 200


@pytest.mark.threat("T-08")
@pytest.mark.parametrize(
    "uris",
    [
        ["spiffe://lab.test/node/n1"],
        ["spiffe://lab.test/service/manager"],
        ["spiffe://other.test/manager/m1"],
        ["spiffe://lab.test/manager/m1", "spiffe://lab.test/node/n1"],
    ],
    ids=str,
)
@pytest.mark.control("T-08", without="cluster/protocol/identity.py::manager_identity")
def test_client_refuses_server_without_manager_identity(
    cluster: ClusterAuthority, uris: list[str]
) -> None:
    """A server certificate from the cluster's CA is not enough: its SPIFFE id must name a manager.
    Otherwise the holder of any such certificate could impersonate a manager.
    """
    false = cluster.forge(uris, uses=[SERVER])
    with run_listener(respond_ok, build_context_as(cluster, false)) as server:
        with pytest.raises(PermissionDenied):
            call(cluster, server, None)
        # Control: without the check of the name the same server is believed.
        context = tls.client_context(cluster.control_der)
        assert request([server.endpoint], "GET", "/", context=context).status == 200


@pytest.mark.threat("T-08")
def test_service_certificate_cannot_be_used_to_impersonate_a_manager(cluster: ClusterAuthority):
    """A service may use its certificate to run a TLS server. Clients must not mistake that server
    for a manager, so they do not trust the separate CA that signs service certificates.
    """
    service = cluster.issue(Kind.SERVICE, "red")
    with run_listener(respond_ok, build_context_as(cluster, service)) as server:
        with pytest.raises(Unavailable, match="certificate does not verify"):
            call(cluster, server, None)
        workload = tls.client_context(list(cluster.bundle().workload))
        assert request([server.endpoint], "GET", "/", context=workload).status == 200


@pytest.mark.threat("T-08")
def test_client_refuses_expired_manager_certificate(cluster: ClusterAuthority) -> None:
    past = ManualClock(Clock().now() - timedelta(hours=2))
    expired = cluster.issue(Kind.MANAGER, clock=past)
    with run_listener(respond_ok, build_context_as(cluster, expired)) as server:
        with pytest.raises(Unavailable, match="expired"):
            call(cluster, server, None)
        timeless = tls.client_context(cluster.control_der)
        timeless.verify_flags |= NO_CHECK_TIME
        assert request([server.endpoint], "GET", "/", context=timeless).status == 200


# --- joining -------------------------------------------------------------------------------------


@pytest.mark.threat("T-11")
def test_ca_bundle_from_an_impostor_does_not_match_the_trusted_root_ca_digest(
    cluster: ClusterAuthority,
):
    """A joining node downloads the cluster's CA certificates before it can verify the server. If it
    did not compare them with the digest in its join token, it would send the token to an impostor.
    """
    impostor = ClusterAuthority()

    async def give_bundle(scope: Scope, receive: Receive, send: Send) -> None:
        body = json.dumps(msgspec.to_builtins(impostor.bundle())).encode()
        await send({"type": "http.response.start", "status": 200, "headers": []})
        await send({"type": "http.response.body", "body": body})

    false = impostor.issue(Kind.MANAGER)
    with run_listener(give_bundle, build_context_as(impostor, false)) as server:
        response = request([server.endpoint], "GET", "/v1/ca", context=tls.unverified_context())
        bundle = TrustBundle.from_dict(json.loads(response.body))
        with pytest.raises(PermissionDenied):
            bundle.verify(cluster.bundle().root_digest())
        # Control: a newcomer that skips the digest sends its token to the impostor.
        deceived = tls.client_context(list(bundle.control))
        response = request(
            [server.endpoint], "GET", "/", context=deceived, trust_domain=TRUST_DOMAIN
        )
        assert response.status == 200
