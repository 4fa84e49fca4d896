"""Tests when the agent requests a service's certificate, and how it validates the response."""

from collections.abc import Callable
from datetime import timedelta

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.agent.certificates.certificates import (
    FAULT_AFTER,
    RESPONSE_TIMEOUT_S,
    SPREAD_S,
    CertificateFiles,
    Certificates,
)
from strongroom.agent.session.assignments import Publish, plan
from strongroom.cluster.pki.ca import Authority, issue_leaf, trust_anchor
from strongroom.cluster.pki.csr import check_csr, key_from_pem
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import MalformedMessage, PermissionDenied
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from tests.harness.components.authority import TRUST_DOMAIN, ClusterAuthority

RED = wire.ServiceAssignment("id-red", "red", 1000, 1000, 1, (), certificate=True)
PLAIN = wire.ServiceAssignment("id-plain", "plain", 1001, 1001, 1, ())
LIFE_S = 100.0


@pytest.fixture(scope="module")
def cluster() -> ClusterAuthority:
    return ClusterAuthority()


def build_schedule(draw: float = 0.5) -> Certificates:
    made = Certificates(TRUST_DOMAIN, lambda: draw)
    made.follow([RED, PLAIN], 0.0)
    return made


def issue_certificate(
    cluster: ClusterAuthority,
    request: wire.ServiceSigningRequest,
    *,
    name: str = "red",
    authority: Callable[[ClusterAuthority], Authority] = lambda cluster: cluster.workload,
) -> wire.ServiceCertificate:
    signer = authority(cluster)
    leaf = issue_leaf(
        signer,
        check_csr(request.csr),
        SpiffeId(TRUST_DOMAIN, Kind.SERVICE, name),
        timedelta(seconds=LIFE_S),
        cluster.clock,
        cluster.entropy,
    )
    chain = tuple(cert.public_bytes(Encoding.DER) for cert in (leaf, signer.certificate))
    anchor = trust_anchor(cluster.workload, cluster.entropy).public_bytes(Encoding.DER)
    return wire.ServiceCertificate(request.service_id, chain, (anchor,), LIFE_S)


def complete_renewal(
    certificates: Certificates, cluster: ClusterAuthority, now_s: float
) -> CertificateFiles:
    (request,) = certificates.due(now_s)
    files = certificates.accept(issue_certificate(cluster, request), now_s)
    assert files is not None
    return files


def test_certificate_is_requested_at_once_only_for_service_that_enables_it() -> None:
    (request,) = build_schedule().due(0.0)
    assert request.service_id == RED.service_id


def test_certificate_files_contain_the_chain_its_private_key_and_the_trust_anchor(
    cluster: ClusterAuthority,
):
    files = complete_renewal(build_schedule(), cluster, 0.0)
    chain = x509.load_pem_x509_certificates(files["tls.crt"].reveal())
    key = key_from_pem(files["tls.key"].reveal())
    (anchor,) = x509.load_pem_x509_certificates(files["ca.crt"].reveal())
    assert len(chain) == 2
    assert chain[0].public_key() == key.public_key()
    chain[0].verify_directly_issued_by(anchor)


@pytest.mark.parametrize(("draw", "share"), [(0.0, 0.5), (0.5, 0.65), (1.0, 0.8)])
def test_renewal_is_due_between_50_and_80_percent_of_lifetime(
    cluster: ClusterAuthority, draw: float, share: float
) -> None:
    certificates = build_schedule(draw)
    complete_renewal(certificates, cluster, 10.0)
    due_s = 10.0 + share * LIFE_S
    assert certificates.due(due_s - 0.01) == []
    assert len(certificates.due(due_s)) == 1


def test_each_certificate_renewal_uses_a_new_private_key(cluster: ClusterAuthority) -> None:
    certificates = build_schedule()
    first = complete_renewal(certificates, cluster, 0.0)["tls.key"]
    second = complete_renewal(certificates, cluster, LIFE_S)["tls.key"]
    assert first.reveal() != second.reveal()


def test_timed_out_certificate_request_is_resent_with_same_key() -> None:
    certificates = build_schedule()
    (first,) = certificates.due(0.0)
    assert certificates.due(RESPONSE_TIMEOUT_S - 0.01) == []
    (again,) = certificates.due(RESPONSE_TIMEOUT_S)
    assert check_csr(first.csr) == check_csr(again.csr)


def test_refused_certificate_request_is_retried_with_backoff() -> None:
    certificates, now_s, pauses = build_schedule(), 0.0, []
    for _ in range(12):
        assert len(certificates.due(now_s)) == 1
        certificates.failed(RED.service_id, "permission_denied", now_s)
        before = now_s
        while not (found := certificates.due(now_s)):
            now_s += 0.25
        assert len(found) == 1
        certificates.failed(RED.service_id, "permission_denied", now_s)
        pauses.append(now_s - before)
        now_s += 100.0
    assert pauses == sorted(pauses)
    assert max(pauses) <= 60.0


def test_agent_reports_failed_certificate_requests_only_after_several_in_a_row(
    cluster: ClusterAuthority,
):
    certificates = build_schedule()
    for number in range(FAULT_AFTER):
        assert certificates.fault_of(RED.service_id) == ""
        certificates.failed(RED.service_id, "conflict", 100.0 * number)
    assert "conflict" in certificates.fault_of(RED.service_id)
    complete_renewal(certificates, cluster, 1_000.0)
    assert certificates.fault_of(RED.service_id) == ""


def test_unrequested_certificate_is_ignored(cluster: ClusterAuthority) -> None:
    certificates = build_schedule()
    (request,) = certificates.due(0.0)
    given = issue_certificate(cluster, request)
    assert certificates.accept(given, 0.0) is not None
    assert certificates.accept(given, 0.0) is None
    certificates.follow([PLAIN], 1.0)
    assert certificates.due(LIFE_S) == []
    assert certificates.accept(given, LIFE_S) is None


@pytest.mark.threat("T-31")
def test_certificate_of_another_service_is_rejected(cluster: ClusterAuthority) -> None:
    certificates = build_schedule()
    (request,) = certificates.due(0.0)
    with pytest.raises(PermissionDenied):
        certificates.accept(issue_certificate(cluster, request, name="blue"), 0.0)
    assert certificates.accept(issue_certificate(cluster, request), 0.0) is not None


def test_certificate_for_another_key_or_authority_is_rejected(cluster: ClusterAuthority) -> None:
    certificates = build_schedule()
    (request,) = certificates.due(0.0)
    (foreign,) = build_schedule().due(0.0)
    with pytest.raises(PermissionDenied):
        certificates.accept(issue_certificate(cluster, foreign), 0.0)
    with pytest.raises(PermissionDenied):
        certificates.accept(issue_certificate(cluster, request, authority=lambda c: c.control), 0.0)
    with pytest.raises(MalformedMessage):
        certificates.accept(wire.ServiceCertificate(request.service_id, (), (), LIFE_S), 0.0)


def test_certificate_with_zero_lifetime_causes_no_renewal_loop(cluster: ClusterAuthority) -> None:
    certificates = build_schedule()
    (request,) = certificates.due(0.0)
    given = issue_certificate(cluster, request)
    certificates.accept(
        wire.ServiceCertificate(given.service_id, given.chain, given.anchors, 0.0), 0.0
    )
    assert certificates.due(0.5) == []


def test_enabling_or_disabling_a_service_certificate_marks_the_service_files_as_changed() -> None:
    """A service's programs are notified only of updates that count as file changes, and they must
    learn when a certificate appears or disappears.
    """
    without = msgspec.structs.replace(RED, certificate=False)
    for new, old in ((RED, without), (without, RED)):
        (action,) = plan([new], {RED.service_id: old}, share_uid=False).actions
        assert action == Publish(new, changed=True)


def test_private_key_is_not_in_repr(cluster: ClusterAuthority) -> None:
    certificates = build_schedule()
    files = complete_renewal(certificates, cluster, 0.0)
    certificates.due(LIFE_S)
    assert "PRIVATE" not in repr(files)
    assert "PrivateKey" not in repr(certificates._renewals)


def test_manager_can_ask_a_node_to_renew_a_service_certificate_early(cluster: ClusterAuthority):
    """When a manager asks for an early renewal, the node waits a random time so that nodes do not
    all renew at once. If the manager asks again while the node is waiting for the new certificate,
    the node sends no second signing request.
    """
    certificates = build_schedule()
    complete_renewal(certificates, cluster, 0.0)
    certificates.renew_early([RED.service_id, PLAIN.service_id, "gone"], 1.0)
    assert certificates.due(1.0 + SPREAD_S / 2 - 0.1) == []
    (request,) = certificates.due(1.0 + SPREAD_S / 2)
    certificates.renew_early([RED.service_id], 4.0)
    assert certificates.due(4.0 + SPREAD_S / 2) == []
    assert certificates.accept(issue_certificate(cluster, request), 4.0) is not None
