"""Services keep trusting each other while the CA that signs their certificates is replaced."""

import asyncio
from datetime import timedelta
from typing import cast

import msgspec
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.cluster.control.duties.authorities import AuthorityDuty
from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.operations.service_certificates import PER_LIFE, ServiceCertificates
from strongroom.cluster.control.rules.identity import authorities
from strongroom.cluster.control.rules.identity import authorities as rules
from strongroom.cluster.control.rules.identity.authorities import WORKLOAD, find_rotation
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.pki.ca import Authority, issue_leaf
from strongroom.cluster.pki.csr import check_received, key_to_pem, make_csr, new_key
from strongroom.cluster.protocol.api.authorities import AuthorityUpdate
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied, TooManyRequests
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import ServiceCertificate
from strongroom.cluster.store.records.cluster import AuthorityRecord
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import AUDITOR, DEPLOYER, TRUST_DOMAIN, ControlLab
from tests.unit.dispatcher.lab import WatchedEngine

TTL_S = 3_600.0
STEP_PAUSE_S = 60.0


class WorkloadRotation:
    """Drives a rotation of the CA for service certificates, with one service on three nodes."""

    def __init__(self, lab: ControlLab) -> None:
        self.lab = lab
        self.authorities = Authorities(lab.requests, lab.entropy)
        self.duty = self.new_duty()
        self.nodes: list[NodeId] = []
        self.service = ServiceId("")
        self.held: dict[NodeId, ServiceCertificate] = {}

    async def initialise(self) -> None:
        """Join three nodes, run the service `red` on all of them, and issue it a certificate on
        each node.
        """
        self.nodes = [await self.lab.join(f"n{number}") for number in range(3)]
        stored = await self.lab.create_service("red", certificate=True, is_global=True)
        self.service = ServiceId(stored.record.id)
        await self.lab.run_rounds(self.lab.duty())
        for node_id in self.nodes:
            await self.renew(node_id)

    def new_duty(self) -> AuthorityDuty:
        """Return a fresh background job for CA rotation, as on a manager that has just become the
        leader.
        """
        return AuthorityDuty(self.lab.holder())

    async def start(self) -> str:
        """Start rotating the CA that signs service certificates, and return the new CA's id."""
        response = await self.authorities.rotate(self.lab.context(), WORKLOAD)
        assert response.body["started"] is True
        return str(response.body["id"])

    async def set_lifetime(self, ttl_s: float) -> None:
        await self.authorities.update(self.lab.context(), AuthorityUpdate(service_ttl_s=ttl_s))

    async def renew(self, node_id: NodeId) -> None:
        """Issue a new certificate to the test service's instance on the node `node_id`."""
        issuer = ServiceCertificates(self.lab.requests, self.lab.issuer)
        self.held[node_id] = await issuer.issue(node_id, self.service, make_csr(new_key()))

    async def renew_all(self) -> None:
        """Renew the test service's certificate on one node after another. After each renewal,
        assert that the service's instances still trust each other's certificates.
        """
        for node_id in self.nodes:
            await self.renew(node_id)
            self.check_trust()

    def check_trust(self) -> None:
        """Assert that the test service's instance on each node trusts the certificates of its
        instances on all nodes.
        """
        for certificate in self.held.values():
            for other in self.held.values():
                assert is_trusted(certificate.anchors, other.chain[0])

    async def finish_step(self) -> None:
        """Complete the current step of a CA rotation by advancing the clock past the pause between
        steps. Fail if the step waits for anything else.
        """
        assert await self.duty.round() == pytest.approx(STEP_PAUSE_S)
        self.lab.clock.advance(STEP_PAUSE_S)
        assert await self.duty.round() == 0.0

    def step(self) -> str:
        """Return the name of the CA rotation's current step, or "" if no CA rotation is running."""
        found = find_rotation(self.lab.view, WORKLOAD)
        return "" if found is None else found.record.step.value


def is_trusted(anchors: tuple[bytes, ...], leaf_der: bytes) -> bool:
    """Return whether one of the trust anchors has signed the leaf certificate."""
    leaf = x509.load_der_x509_certificate(leaf_der)
    for anchor in anchors:
        try:
            leaf.verify_directly_issued_by(x509.load_der_x509_certificate(anchor))
        except Exception:  # noqa: BLE001, S112  # whatever it raises, this anchor does not count
            continue
        return True
    return False


def forge_certificate(lab: ControlLab, stolen: AuthorityRecord) -> tuple[bytes, bytes]:
    """Return a forged certificate and its private key for the service `red`. It is signed with the
    key of the CA `stolen`, as an attacker with that key could do.
    """
    key = new_key()
    leaf = issue_leaf(
        Authority.from_der(stolen.certificate, stolen.private_key),
        key.public_key(),
        SpiffeId(TRUST_DOMAIN, Kind.SERVICE, "red"),
        timedelta(days=365),
        lab.clock,
        lab.entropy,
    )
    return leaf.public_bytes(Encoding.DER), key_to_pem(key)


@pytest.fixture
async def rotation(lab: ControlLab) -> WorkloadRotation:
    made = WorkloadRotation(lab)
    await made.initialise()
    return made


@pytest.mark.threat("T-93")
async def test_ca_rotation_keeps_trust_between_services_and_locks_out_the_old_key(
    rotation: WorkloadRotation,
) -> None:
    lab = rotation.lab
    (old,) = authorities.list_for_role(lab.view, WORKLOAD)
    leaf, key = forge_certificate(lab, old.record)
    assert is_trusted(rotation.held[rotation.nodes[0]].anchors, leaf)
    new = await rotation.start()
    for step in ("trust", "sign", "forget"):
        assert rotation.step() == step
        assert 0 < await rotation.duty.round() <= STEP_PAUSE_S, "it waits for three nodes"
        await rotation.renew_all()
        await rotation.finish_step()
    (only,) = authorities.list_for_role(lab.view, WORKLOAD)
    assert only.record.id == new
    assert only.record.active is True
    assert rotation.step() == ""
    for certificate in rotation.held.values():
        assert not is_trusted(certificate.anchors, leaf)
        with pytest.raises(PermissionDenied):
            check_received((leaf,), key, certificate.anchors)


@pytest.mark.control("T-93", without="cluster/control/rules/identity/authorities.py::next_steps")
async def test_stolen_ca_key_stays_trusted_unless_its_ca_is_removed(
    rotation: WorkloadRotation, monkeypatch: pytest.MonkeyPatch
) -> None:
    (old,) = authorities.list_for_role(rotation.lab.view, WORKLOAD)
    leaf, _ = forge_certificate(rotation.lab, old.record)
    await rotation.start()
    next_steps = rules.next_steps
    monkeypatch.setattr(
        rules,
        "next_steps",
        lambda view, new, now_s: next_steps(view, new, now_s)[-1:],
    )
    for _ in range(3):
        await rotation.renew_all()
        await rotation.finish_step()
    assert rotation.step() == ""
    await rotation.renew_all()
    assert is_trusted(rotation.held[rotation.nodes[0]].anchors, leaf)


async def test_ca_rotation_waits_for_offline_node_until_its_certificate_expires(
    rotation: WorkloadRotation,
) -> None:
    lab, (near, far, away) = rotation.lab, rotation.nodes
    lab.clock.advance(600.0)
    await rotation.renew(away)
    await rotation.start()
    await rotation.renew(near)
    await rotation.renew(far)
    (row,) = [
        row for row in (await rotation.authorities.list(AUDITOR))["authorities"] if row["step"]
    ]
    assert row["waiting"] == [{"kind": "node", "name": "n2", "services": ["red"]}]
    lab.clock.advance(TTL_S - 1)
    assert await rotation.duty.round() == pytest.approx(1.0)
    assert rotation.step() == "trust"
    lab.clock.advance(1)
    await rotation.finish_step()
    assert rotation.step() == "sign"
    left_s = rotation.held[away].life_s - TTL_S
    assert left_s <= 0, "its certificate from before the step has expired"


async def test_another_manager_continues_an_interrupted_ca_rotation(rotation: WorkloadRotation):
    await rotation.start()
    await rotation.renew_all()
    await rotation.duty.round()
    rotation.duty = rotation.new_duty()
    await rotation.finish_step()
    assert rotation.step() == "sign"


async def test_requesting_a_ca_rotation_twice_starts_only_one_rotation(rotation: WorkloadRotation):
    new = await rotation.start()
    again = await rotation.authorities.rotate(rotation.lab.context(), WORKLOAD)
    assert again.body["id"] == new
    assert again.body["started"] is False
    assert len(authorities.list_for_role(rotation.lab.view, WORKLOAD)) == 2


async def test_ca_rotation_is_refused_for_a_non_admin_or_an_unknown_kind_of_ca(
    rotation: WorkloadRotation,
):
    for principal in (AUDITOR, DEPLOYER):
        with pytest.raises(PermissionDenied):
            await rotation.authorities.rotate(rotation.lab.context(principal), WORKLOAD)
    with pytest.raises(PermissionDenied):
        await rotation.authorities.list(DEPLOYER)
    with pytest.raises(InvalidRequest, match="only the root, control or workload"):
        await rotation.authorities.rotate(rotation.lab.context(), "engine")
    assert rotation.step() == ""


async def test_lagging_manager_learns_of_a_new_ca_before_issuing_a_certificate(
    rotation: WorkloadRotation, stores: StoreFixture
) -> None:
    """A manager that has not yet seen the start of a CA rotation must catch up before it issues a
    service certificate. Otherwise it would tell the service to trust only the old CA, and the
    service would reject peers signed by the new CA.
    """
    engine = WatchedEngine(stores.engine)
    store = await stores.open("m2", "b2", engine=cast("Engine", engine))
    behind = ControlLab(stores, store)
    await store.barrier()
    engine.flowing.clear()
    await rotation.start()
    assert find_rotation(behind.view, WORKLOAD) is None
    issuer = ServiceCertificates(behind.requests, behind.issuer)
    issuing = asyncio.create_task(
        issuer.issue(rotation.nodes[0], rotation.service, make_csr(new_key()))
    )
    await asyncio.sleep(0.1)
    assert not issuing.done()
    engine.flowing.set()
    assert len((await issuing).anchors) == 2


async def test_ca_rotation_waits_for_nodes_to_be_readmitted_after_a_backup_restore(
    rotation: WorkloadRotation,
) -> None:
    lab = rotation.lab
    await rotation.start()
    node = lab.view.nodes.get(rotation.nodes[0]).record
    await lab.write(msgspec.structs.replace(node, serials=(), public_keys=()))
    for _ in range(3):
        lab.clock.advance(TTL_S)
        await rotation.duty.round()
    assert rotation.step() == "trust"
    (row,) = [
        row for row in (await rotation.authorities.list(AUDITOR))["authorities"] if row["step"]
    ]
    assert row["waits_for_admission"] == ["n0"]
    assert row["step_ends_at"] is None
    await lab.nodes.remove(lab.context(), "n0")
    await rotation.finish_step()


@pytest.mark.parametrize("ttl_s", [20, 7 * 86_400])
async def test_changed_certificate_lifetime_applies_to_the_next_service_certificate(
    rotation: WorkloadRotation, ttl_s: int
):
    await rotation.set_lifetime(ttl_s)
    await rotation.renew_all()
    leaf = x509.load_der_x509_certificate(rotation.held[rotation.nodes[0]].chain[0])
    assert leaf.not_valid_after_utc.timestamp() == int(rotation.lab.clock.now_s()) + ttl_s
    rows = (await rotation.authorities.list(AUDITOR))["authorities"]
    assert [row.get("service_ttl_s") for row in rows] == [None, None, ttl_s]


@pytest.mark.threat("T-213")
async def test_only_an_admin_sets_certificate_lifetime_and_only_within_bounds(
    rotation: WorkloadRotation,
) -> None:
    for ttl_s in (7 * 86_400 + 1, 19.9, 0, float("nan"), float("inf")):
        with pytest.raises(InvalidRequest):
            await rotation.set_lifetime(ttl_s)
    for principal in (AUDITOR, DEPLOYER):
        context = rotation.lab.context(principal)
        with pytest.raises(PermissionDenied):
            await rotation.authorities.update(context, AuthorityUpdate(service_ttl_s=7_200))
    await rotation.renew_all()
    assert rotation.held[rotation.nodes[0]].life_s == pytest.approx(TTL_S, abs=1)


@pytest.mark.control("T-213", without="cluster/protocol/lifetimes.py::check_lifetimes")
async def test_validation_prevents_a_one_year_lifetime_for_service_certificates(
    rotation: WorkloadRotation, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(InvalidRequest):
        await rotation.set_lifetime(365 * 86_400)
    monkeypatch.setattr(f"{Authorities.__module__}.check_lifetimes", lambda **_lifetimes: None)
    await rotation.set_lifetime(365 * 86_400)
    await rotation.renew_all()
    assert rotation.held[rotation.nodes[0]].life_s > 364 * 86_400


@pytest.mark.parametrize("is_running", [False, True])
async def test_ca_rotation_keeps_existing_certificates_trusted_if_the_lifetime_setting_is_cut(
    rotation: WorkloadRotation, is_running: bool
) -> None:
    """Shortening the certificate lifetime does not affect certificates that were already issued,
    and a service whose agent is down keeps using its old one. A CA rotation that waited only for
    the new, shorter lifetime would break that service's TLS connections.
    """
    if is_running:
        await rotation.start()
    for ttl_s in (600, 20, 300):
        await rotation.set_lifetime(ttl_s)
    if not is_running:
        await rotation.start()
    for _ in range(int(TTL_S / 300)):
        for node_id in rotation.nodes[1:]:
            await rotation.renew(node_id)
        rotation.check_trust()
        await rotation.duty.round()
        rotation.lab.clock.advance(300.0)
    await rotation.finish_step()
    assert rotation.step() == "sign"


async def test_changing_the_certificate_lifetime_resets_the_rate_limit_for_renewals(
    rotation: WorkloadRotation,
) -> None:
    issuer = ServiceCertificates(rotation.lab.requests, rotation.lab.issuer)
    request = rotation.nodes[0], rotation.service, make_csr(new_key())
    for _ in range(PER_LIFE):
        await issuer.issue(*request)
        rotation.lab.clock.advance(TTL_S / 2)
    await rotation.set_lifetime(7 * 86_400)
    for _ in range(PER_LIFE):
        await issuer.issue(*request)
    with pytest.raises(TooManyRequests):
        await issuer.issue(*request)


async def test_rate_limit_on_certificate_requests_resets_within_an_hour(
    rotation: WorkloadRotation,
) -> None:
    """A service needs a new certificate each time its node boots, and gets no files without one. If
    the rate limit counted requests over a whole certificate lifetime, such as a week, repeated
    reboots could leave the service without its secrets for days.
    """
    issuer = ServiceCertificates(rotation.lab.requests, rotation.lab.issuer)
    request = rotation.nodes[0], rotation.service, make_csr(new_key())
    await rotation.set_lifetime(7 * 86_400)
    for _ in range(PER_LIFE):
        await issuer.issue(*request)
    rotation.lab.clock.advance(3_599.5)
    with pytest.raises(TooManyRequests):
        await issuer.issue(*request)
    rotation.lab.clock.advance(0.5)
    assert (await issuer.issue(*request)).chain


async def test_lagging_manager_uses_the_latest_certificate_lifetime_setting(
    rotation: WorkloadRotation, stores: StoreFixture
) -> None:
    engine = WatchedEngine(stores.engine)
    behind = ControlLab(stores, await stores.open("m2", "b2", engine=cast("Engine", engine)))
    await behind.store.barrier()
    engine.flowing.clear()
    await rotation.set_lifetime(20)
    asyncio.get_running_loop().call_later(0.1, engine.flowing.set)
    issuer = ServiceCertificates(behind.requests, behind.issuer)
    issued = await issuer.issue(rotation.nodes[0], rotation.service, make_csr(new_key()))
    assert issued.life_s <= 20
