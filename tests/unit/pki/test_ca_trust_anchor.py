"""Tests which peers a service's `ca.crt` trusts, in a TLS library that needs complete chains."""

import ssl
from contextlib import suppress

import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.pki.ca import trust_anchor
from strongroom.cluster.pki.tls import load_chain
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority, Credential


@pytest.fixture
def cluster() -> ClusterAuthority:
    return ClusterAuthority()


def build_ca_pem(cluster: ClusterAuthority) -> str:
    return trust_anchor(cluster.workload, cluster.entropy).public_bytes(Encoding.PEM).decode()


def build_context(credential: Credential, ca: str, *, server: bool, strict: bool) -> ssl.SSLContext:
    """Build a mutual TLS context the way that a typical application would."""
    purpose = ssl.Purpose.CLIENT_AUTH if server else ssl.Purpose.SERVER_AUTH
    context = ssl.create_default_context(purpose, cadata=ca)
    context.verify_flags &= ~ssl.VERIFY_X509_PARTIAL_CHAIN
    if strict:
        context.verify_flags |= ssl.VERIFY_X509_STRICT
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    load_chain(context, credential.chain_pem, credential.key_pem)
    return context


def shake_hands(server: Credential, client: Credential, ca: str, *, strict: bool = False) -> None:
    """Run a mutual TLS handshake in memory, in which client and server trust only the CA `ca`."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    server_end = build_context(server, ca, server=True, strict=strict).wrap_bio(
        to_server, to_client, server_side=True
    )
    client_end = build_context(client, ca, server=False, strict=strict).wrap_bio(
        to_client, to_server
    )
    for _ in range(4):
        for end in (client_end, server_end):
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    assert client_end.getpeercert()
    assert server_end.getpeercert()


@pytest.mark.parametrize("strict", [False, True])
def test_services_of_same_cluster_complete_mutual_tls(
    cluster: ClusterAuthority, strict: bool
) -> None:
    red, blue = cluster.issue(Kind.SERVICE, "red"), cluster.issue(Kind.SERVICE, "blue")
    shake_hands(red, blue, build_ca_pem(cluster), strict=strict)


@pytest.mark.threat("T-31")
@pytest.mark.parametrize("kind", [Kind.MANAGER, Kind.NODE, Kind.OPERATOR])
def test_service_rejects_manager_node_and_operator_certificates(
    cluster: ClusterAuthority, kind: Kind
) -> None:
    """All certificates of a cluster descend from one root CA, but a service must trust only other
    services. A peer must not get around that by adding the root CA to the chain that it presents.
    """
    service, other = cluster.issue(Kind.SERVICE, "red"), cluster.issue(kind)
    root = cluster.root.certificate.public_bytes(Encoding.PEM)
    with_root = Credential(other.certificate, other.chain_pem + root, other.key_pem)
    with pytest.raises(ssl.SSLError, match="CERTIFICATE_VERIFY_FAILED"):
        shake_hands(service, with_root, build_ca_pem(cluster))


@pytest.mark.threat("T-31")
def test_service_rejects_service_of_another_cluster(cluster: ClusterAuthority) -> None:
    foreign = ClusterAuthority().issue(Kind.SERVICE, "red")
    with pytest.raises(ssl.SSLError, match="CERTIFICATE_VERIFY_FAILED"):
        shake_hands(cluster.issue(Kind.SERVICE, "red"), foreign, build_ca_pem(cluster))


@pytest.mark.control("T-31", without="cluster/pki/ca.py::trust_anchor")
def test_service_would_accept_node_if_ca_file_held_root_ca(cluster: ClusterAuthority) -> None:
    """Nodes and services share a root CA, so a service's `ca.crt` must contain only the
    intermediate CA that signs services.
    """
    red, node = cluster.issue(Kind.SERVICE, "red"), cluster.issue(Kind.NODE)

    def accepts_node(ca: str) -> bool:
        try:
            shake_hands(red, node, ca)
        except ssl.SSLError:
            return False
        return True

    assert not accepts_node(build_ca_pem(cluster))
    assert accepts_node(cluster.root.certificate.public_bytes(Encoding.PEM).decode())
