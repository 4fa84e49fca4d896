"""Tests which nodes get service certificates, their contents, and their audit entries."""

import asyncio
import ssl
from collections.abc import Sequence
from typing import cast

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.service_certificates import PER_LIFE, ServiceCertificates
from strongroom.cluster.control.rules.delivery.delivery import AgentFacts
from strongroom.cluster.engine.interface import Compare, Engine, Operation, Outcome
from strongroom.cluster.pki import csr
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import (
    ClusterError,
    Conflict,
    InvalidReference,
    InvalidRequest,
    NoQuorum,
    PermissionDenied,
    TooManyRequests,
)
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import ServiceCertificate
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.records.audit import AuditEntry, audit_stream
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import name_id
from strongroom.cluster.store.records.services import TaskState, task_id
from strongroom.cluster.store.records.signing import SigningPolicyRecord
from strongroom.cluster.store.steps import Remove, Write
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import ADMIN, TRUST_DOMAIN, ControlLab, build_service_draft
from tests.unit.dispatcher.lab import WatchedEngine


def build_issuer(lab: ControlLab) -> ServiceCertificates:
    return ServiceCertificates(lab.requests, lab.issuer)


async def place_service(
    lab: ControlLab, name: str = "red", **fields: object
) -> tuple[NodeId, ServiceId]:
    """Create a service that is configured to get a TLS certificate, and place it on a new node.
    Return the node's id and the service's id.
    """
    node_id = await lab.join(f"node-of-{name}")
    options = {"certificate": True, "constraints": (f"node.name==node-of-{name}",), **fields}
    stored = await lab.create_service(name, **options)
    await lab.run_rounds(lab.duty())
    assert lab.get_placed_nodes(name) == {f"node-of-{name}"}
    return node_id, ServiceId(stored.record.id)


async def read_certificate_audit(lab: ControlLab) -> list[AuditEntry]:
    entries: list[AuditEntry] = []
    for stored in lab.view.audit_streams.values():
        record = stored.record
        stream = audit_stream(record.manager_id, record.boot, record.lane)
        async for link in read_chain(lab.store.engine, lab.store.keyring, stream):
            entries.extend(link.entries)
    return [entry for entry in entries if entry.action == "service.certificate"]


def parse_leaf(certificate: ServiceCertificate) -> x509.Certificate:
    return x509.load_der_x509_certificate(certificate.chain[0])


async def test_certificate_names_the_service_and_ignores_csr_extensions(lab: ControlLab):
    node_id, service_id = await place_service(lab)
    key = csr.new_key()
    wish = x509.SubjectAlternativeName([x509.DNSName("manager.example"), x509.DNSName("*")])
    requested = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name([]))
        .add_extension(wish, critical=False)
        .add_extension(x509.BasicConstraints(ca=True, path_length=1), critical=True)
        .sign(key, hashes.SHA256())
    )
    certificate = await build_issuer(lab).issue(
        node_id, service_id, requested.public_bytes(Encoding.DER)
    )
    leaf = parse_leaf(certificate)
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == [
        f"spiffe://{TRUST_DOMAIN}/service/red"
    ]
    assert names.get_values_for_type(x509.DNSName) == ["red", f"red.{TRUST_DOMAIN}"]
    assert not leaf.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert leaf.public_key() == key.public_key()
    assert certificate.life_s == 3_600.0
    assert (leaf.not_valid_after_utc - lab.clock.now()).total_seconds() == 3_600.0


async def test_certificate_chain_ends_at_the_ca_certificate_that_services_are_given(
    lab: ControlLab,
):
    node_id, service_id = await place_service(lab)
    certificate = await build_issuer(lab).issue(node_id, service_id, csr.make_csr(csr.new_key()))
    (anchor,) = map(x509.load_der_x509_certificate, certificate.anchors)
    parse_leaf(certificate).verify_directly_issued_by(anchor)
    anchor.verify_directly_issued_by(anchor)
    intermediate = x509.load_der_x509_certificate(certificate.chain[1])
    assert intermediate.subject == anchor.subject
    assert intermediate.public_key() == anchor.public_key()
    ssl.create_default_context(cadata=ssl.DER_cert_to_PEM_cert(certificate.anchors[0]))


async def test_audit_log_has_the_serial_and_requesting_node_of_each_service_certificate(
    lab: ControlLab, second: ControlLab
) -> None:
    """Every service certificate must be traceable to the node that requested it. The test reads the
    audit entry through a second manager, to prove that it reached the shared store.
    """
    node_id, service_id = await place_service(lab)
    certificate = await build_issuer(lab).issue(node_id, service_id, csr.make_csr(csr.new_key()))
    await second.store.barrier()
    (entry,) = await read_certificate_audit(second)
    assert entry.allowed
    assert entry.caller == f"spiffe://{TRUST_DOMAIN}/node/{node_id}"
    assert entry.resource == "service/red"
    assert f"serial {parse_leaf(certificate).serial_number:x} " in entry.detail


@pytest.mark.threat("T-30")
async def test_all_unauthorised_certificate_requests_get_the_same_message(lab: ControlLab) -> None:
    node_id, service_id = await place_service(lab)
    other_node, other_id = await place_service(lab, "blue", uid=21_001)
    _, plain_id = await place_service(lab, "plain", uid=21_002, certificate=False)
    plain_node = next(stored.record.node_id for stored in lab.view.tasks_of_service(plain_id))
    issuer = build_issuer(lab)
    request = csr.make_csr(csr.new_key())
    messages = set()
    requested = [
        (node_id, other_id), (other_node, service_id), (plain_node, plain_id),
        (node_id, ServiceId("no-such-service")), (NodeId("no-such-node"), service_id),
    ]  # fmt: skip
    for caller_id, service in requested:
        with pytest.raises(PermissionDenied) as refused:
            await issuer.issue(caller_id, service, request)
        messages.add(refused.value.message)
    assert len(messages) == 1
    assert (await issuer.issue(node_id, service_id, request)).service_id == service_id
    assert len(await read_certificate_audit(lab)) == 1


@pytest.mark.control(
    "T-30", without="cluster/control/operations/service_certificates.py::ServiceCertificates"
)
async def test_placement_check_is_what_denies_a_node_certificates_of_services_it_does_not_run(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    thief, _ = await place_service(lab)
    _, victim = await place_service(lab, "blue", uid=21_001)
    request = csr.make_csr(csr.new_key())
    with pytest.raises(PermissionDenied):
        await build_issuer(lab).issue(thief, victim, request)
    stored = lab.view.services.get(victim)
    assert stored is not None
    monkeypatch.setattr(
        "strongroom.cluster.control.operations.service_certificates._require_placement",
        lambda *_: (stored.record, ()),
    )
    assert (await build_issuer(lab).issue(thief, victim, request)).service_id == victim


@pytest.mark.threat("T-30")
@pytest.mark.parametrize("what", ["node", "service", "certificate"])
async def test_node_gets_no_service_certificate_once_it_no_longer_runs_a_service_that_needs_one(
    lab: ControlLab, what: str
) -> None:
    node_id, service_id = await place_service(lab)
    issuer, request = build_issuer(lab), csr.make_csr(csr.new_key())
    await issuer.issue(node_id, service_id, request)
    await remove_precondition(lab, what)
    with pytest.raises(PermissionDenied):
        await issuer.issue(node_id, service_id, request)


@pytest.mark.threat("T-30")
@pytest.mark.parametrize("what", ["node", "service", "certificate"])
async def test_lagging_manager_catches_up_before_deciding_on_a_certificate_request(
    lab: ControlLab, stores: StoreFixture, what: str
) -> None:
    node_id, service_id = await place_service(lab)
    engine = WatchedEngine(stores.engine)
    store = await stores.open("m2", "b2", engine=cast("Engine", engine))
    behind = ControlLab(stores, store)
    await store.barrier()
    engine.flowing.clear()
    await remove_precondition(lab, what)
    assert behind.view.services.get(service_id) is not None, "its view shows nothing of it"
    issuing = asyncio.create_task(
        build_issuer(behind).issue(node_id, service_id, csr.make_csr(csr.new_key()))
    )
    await asyncio.sleep(0.1)
    assert not issuing.done()
    engine.flowing.set()
    with pytest.raises(PermissionDenied):
        await issuing
    assert await read_certificate_audit(lab) == []


@pytest.mark.threat("T-30")
async def test_manager_without_a_quorum_issues_no_certificate(
    lab: ControlLab, stores: StoreFixture
) -> None:
    node_id, service_id = await place_service(lab)

    store = await stores.open("m2", "b2", engine=cast("Engine", CutOffEngine(stores.engine)))
    alone = ControlLab(stores, store)
    with pytest.raises(ClusterError) as refused:
        await build_issuer(alone).issue(node_id, service_id, csr.make_csr(csr.new_key()))
    assert refused.value.retryable


async def test_invalid_certificate_request_is_refused_before_anything_is_recorded(lab: ControlLab):
    node_id, service_id = await place_service(lab)
    with pytest.raises(InvalidRequest):
        await build_issuer(lab).issue(node_id, service_id, b"no request")
    assert await read_certificate_audit(lab) == []


async def test_certificate_requests_of_a_task_are_rate_limited(lab: ControlLab) -> None:
    node_id, service_id = await place_service(lab)
    issuer, request = build_issuer(lab), csr.make_csr(csr.new_key())
    for _ in range(PER_LIFE):
        await issuer.issue(node_id, service_id, request)
    with pytest.raises(TooManyRequests):
        await issuer.issue(node_id, service_id, request)
    lab.clock.advance(3_600.0)
    await issuer.issue(node_id, service_id, request)
    assert len(await read_certificate_audit(lab)) == PER_LIFE + 1


async def remove_precondition(lab: ControlLab, what: str) -> None:
    """Remove one thing that the service `red` needs to get a certificate. `what` selects its node
    ("node"), the service itself ("service"), or its `certificate` setting (any other value).
    """
    if what == "node":
        await lab.nodes.remove(lab.context(), "node-of-red")
    elif what == "service":
        await lab.services.remove(lab.context(), "red")
    else:
        await lab.services.update(
            lab.context(), "red", build_service_draft("red", certificate=False)
        )


@pytest.mark.parametrize("target", ["tls.crt", "tls.key", "ca.crt"])
async def test_secret_cannot_use_a_file_name_of_the_services_certificate(
    lab: ControlLab, target: str
) -> None:
    await lab.create_secret("db")
    references = (ReferenceDraft(source="db", target=target),)
    with pytest.raises(InvalidReference, match=target):
        await lab.create_service("red", references=references, certificate=True)
    await lab.create_service("red", references=references)


async def test_service_inspect_shows_that_a_service_requests_a_tls_certificate(lab: ControlLab):
    await lab.create_service("red", certificate=True)
    shown = lab.services.inspect(ADMIN, "red")["spec"]
    assert isinstance(shown, dict)
    assert shown["certificate"] is True


async def test_requests_that_fail_without_quorum_do_not_count_toward_rate_limit(
    lab: ControlLab, stores: StoreFixture
) -> None:
    """An agent keeps retrying a certificate request while the managers have no quorum. If those
    failures counted toward the rate limit, its service would still be refused a certificate after
    the quorum had returned.
    """
    node_id, service_id = await place_service(lab)
    engine = CutOffEngine(stores.engine)
    store = await stores.open("m2", "b2", engine=cast("Engine", engine))
    issuer, request = build_issuer(ControlLab(stores, store)), csr.make_csr(csr.new_key())
    for _ in range(PER_LIFE + 1):
        with pytest.raises(ClusterError) as refused:
            await issuer.issue(node_id, service_id, request)
        assert not isinstance(refused.value, TooManyRequests)
    engine.is_cut_off = False
    await issuer.issue(node_id, service_id, request)


class CutOffEngine(WatchedEngine):
    """A storage engine that commits nothing while it simulates a loss of quorum."""

    is_cut_off = True

    async def transact(
        self, request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation]
    ) -> Outcome:
        if self.is_cut_off:
            raise NoQuorum
        return await self._engine.transact(request_id, compares, operations)


async def test_agent_that_cannot_enforce_an_image_signing_policy_gets_no_service_certificate(
    lab,
):
    requested = *await place_service(lab), csr.make_csr(csr.new_key())
    policy = SigningPolicyRecord(id=name_id(Kind.SERVICE, "red"), name="red", teams={"red": 1})
    await lab.write(policy)
    await build_issuer(lab).issue(*requested, AgentFacts(checks_images=True))
    with pytest.raises(PermissionDenied):
        await build_issuer(lab).issue(*requested)
    assert [entry.action for entry in lab.refusals.take()] == ["service.certificate"]


@pytest.mark.parametrize("ended", ["node", "service", "task"])
async def test_stopped_or_orphaned_task_gets_no_certificate(lab, ended):
    node_id, service_id = await place_service(lab)
    if ended == "task":
        task = lab.view.tasks[task_id(service_id, node_id)].record
        await lab.write(replace(task, state=TaskState.SHUTDOWN))
    else:
        stored = lab.view.nodes[node_id] if ended == "node" else lab.view.services[service_id]
        await lab.store.commit(Write((Remove(stored),)))
    with pytest.raises(PermissionDenied):
        await build_issuer(lab).issue(node_id, service_id, csr.make_csr(csr.new_key()))


async def test_no_service_certificate_is_issued_if_the_self_signed_ca_certificate_is_missing(lab):
    await lab.write(replace(lab.view.authorities["workload"].record, anchor=b""))
    with pytest.raises(Conflict):
        await build_issuer(lab).issue(*await place_service(lab), csr.make_csr(csr.new_key()))


async def test_repeated_certificate_renewal_during_a_ca_rotation_updates_the_task_only_once(lab):
    node_id, service_id = await place_service(lab)
    issuer, request = build_issuer(lab), csr.make_csr(csr.new_key())
    await Authorities(lab.requests, lab.entropy).rotate(lab.context(), "workload")
    assert issuer.to_renew(node_id) == {service_id}
    await issuer.issue(node_id, service_id, request)
    assert not issuer.to_renew(node_id)
    marked = lab.view.tasks[task_id(service_id, node_id)]
    await issuer.issue(node_id, service_id, request)
    assert lab.view.tasks[task_id(service_id, node_id)] == marked


async def test_new_certificate_counts_as_usable_only_if_node_and_manager_clocks_roughly_agree(lab):
    issuer, now_s = ServiceCertificates(lab.requests, lab.issuer), lab.clock.now_s()
    fits = [issuer.would_fit(now_s + ahead_s, 0.5) for ahead_s in (-301, -300, 1_800, 1_801)]
    assert fits == [False, True, True, False]
