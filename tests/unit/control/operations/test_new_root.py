"""Tests replacing the root CA. Nodes accept a new root only from a CA that they already trust."""

import subprocess
from datetime import UTC, datetime, timedelta

import msgspec
import pytest
from cryptography.hazmat.primitives.serialization import Encoding

from strongroom.agent.membership.identity import AgentIdentity
from strongroom.cluster.control.issuing import trust_bundle
from strongroom.cluster.control.operations import new_root
from strongroom.cluster.control.operations.service_certificates import ServiceCertificates
from strongroom.cluster.control.rules.identity.authorities import find_rotation, list_for_role
from strongroom.cluster.pki import ca
from strongroom.cluster.pki.csr import key_from_pem, make_csr, new_key
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.duties.authority_rotation import STEP_PAUSE_S, Rotation, encode_pem
from tests.unit.control.lab import ADMIN, TRUST_DOMAIN


class RootRotation(Rotation):
    """Drives a rotation of the root CA. Its simulated node checks each new certificate and trust
    bundle with the real agent's code.
    """

    identity = None

    async def open_session(self):
        held, bundle = self.held["node"], trust_bundle(self.lab.view)
        key, node = key_from_pem(held.key), SpiffeId(TRUST_DOMAIN, Kind.NODE, self.node)
        before = self.identity or AgentIdentity("n1", node, key, held.chain, bundle, (), ())
        self.identity = before.with_certificate(key, held.chain, bundle)
        serial = self.lab.view.nodes[self.node].record.serials[0]
        await self.lab.set_node_state(
            self.node, NodeState.READY, serial=serial, agent_version="0.7.0"
        )

    async def start(self, role="root"):
        return (await self.authorities.rotate(self.lab.context(), role)).body

    def copy_authority(self, role):
        record = list_for_role(self.lab.view, role)[0].record
        return ca.Authority.from_der(record.certificate, record.private_key)

    def offer(self, signer, bundle):
        """Give the simulated node the trust bundle `bundle` and a new certificate signed by the CA
        `signer`. Return the node's updated identity, or raise an error if the agent's checks reject
        them.
        """
        key, lab = new_key(), self.lab
        leaf = ca.issue_leaf(
            signer, key.public_key(), self.identity.id, timedelta(days=1), lab.clock, lab.entropy
        )
        return self.identity.with_certificate(key, (leaf.public_bytes(Encoding.DER),), bundle)


@pytest.fixture
async def rotation(lab):
    # TLS compares the certificates with the real date, and each step takes a minute.
    lab.clock.jump(datetime.now(UTC) - timedelta(minutes=30))
    made = RootRotation(lab)
    await made.initialise()
    return made


@pytest.mark.threat("T-212")
async def test_old_ca_keys_are_refused_after_each_of_two_root_ca_rotations(rotation):
    lab = rotation.lab
    for _ in range(2):
        old_keys = [stored.record.private_key for stored in lab.view.authorities.values()]
        old_bundle, old_control = trust_bundle(lab.view), rotation.copy_authority("control")
        assert (await rotation.start())["started"]
        rotation.assert_clients_connect()
        await rotation.finish()
        assert not any(new.record.private_key in old_keys for new in lab.view.authorities.values())
        digest = (await lab.create_token()).root_digest
        rotation.identity.bundle.verify(digest)
        with pytest.raises(PermissionDenied):
            old_bundle.verify(digest)
        with pytest.raises(PermissionDenied):
            rotation.offer(old_control, old_bundle)


@pytest.mark.control("T-212", without="cluster/pki/ca.py::new_root")
async def test_root_ca_rotation_needs_a_new_key_to_change_the_ca_fingerprint_in_join_tokens(
    rotation, monkeypatch
):
    async def does_new_token_name_old_root():
        old_digest = trust_bundle(rotation.lab.view).root_digest()
        await rotation.start()
        await rotation.finish()
        return (await rotation.lab.create_token()).root_digest == old_digest

    with monkeypatch.context() as patch:
        patch.setattr(new_root, "new_root", lambda *_arguments: rotation.copy_authority("root"))
        assert await does_new_token_name_old_root()
    assert not await does_new_token_name_old_root()


@pytest.mark.threat("T-212")
async def test_node_accepts_a_new_root_ca_only_from_an_intermediate_ca_that_it_trusts(rotation):
    ports = rotation.lab.clock, rotation.lab.entropy
    root = ca.new_root(TRUST_DOMAIN, *ports)
    foreign = ca.new_intermediate(root, "control", TRUST_DOMAIN, *ports)
    known = ca.renew_intermediate(rotation.copy_authority("control"), root, *ports)
    control = known.to_der()[0], foreign.to_der()[0]
    bundle = TrustBundle(roots=(root.to_der()[0],), control=control, workload=())
    assert rotation.offer(known, bundle).bundle == bundle
    with pytest.raises(PermissionDenied):
        rotation.offer(foreign, bundle)
    for roots in (bundle.roots, ()):  # neither has signed the authorities
        with pytest.raises(PermissionDenied):
            rotation.offer(known, msgspec.structs.replace(rotation.identity.bundle, roots=roots))


async def test_openssl_verifies_old_and_new_intermediates_against_the_new_root(rotation, tmp_path):
    await rotation.start()
    bundle = trust_bundle(rotation.lab.view)
    (tmp_path / "root.pem").write_bytes(encode_pem(bundle.roots))
    assert len(bundle.roots) == 1
    assert len(bundle.control) == 2
    assert len(bundle.workload) == 2
    for der in (*bundle.control, *bundle.workload):
        verify_with_openssl(der, tmp_path / "root.pem")


def verify_with_openssl(der, root_file):
    command = ["openssl", "verify", "-x509_strict", "-CAfile", root_file]
    subprocess.run(command, input=encode_pem([der]), check=True, capture_output=True)


async def test_repeated_request_starts_no_second_root_ca_rotation_while_one_is_unfinished(
    rotation,
):
    first = await rotation.start()
    for _ in range(7):
        again = await rotation.start()
        assert again["id"] == first["id"]
        assert again["started"] is False
        await rotation.duty.round()
        rotation.lab.clock.advance(STEP_PAUSE_S)
    assert find_rotation(rotation.lab.view, "workload") is None
    root, *_ = (await rotation.authorities.list(ADMIN))["authorities"]
    assert root["waits_for_intermediates"]


@pytest.mark.parametrize("role", ["control", "workload"])
async def test_root_ca_rotation_is_refused_during_a_separate_intermediate_rotation(rotation, role):
    await rotation.start()
    await rotation.finish()
    await rotation.start(role)
    with pytest.raises(Conflict, match=f"ca rotate {role}"):
        await rotation.start()


async def test_root_ca_rotation_is_refused_while_an_agent_has_an_old_or_unknown_version(rotation):
    lab = rotation.lab
    old = await lab.join("old")
    await lab.set_node_state(old, NodeState.DOWN, agent_version="0.6.0")
    await lab.join("silent", ready=False)
    with pytest.raises(Conflict, match=r": old \(0.6.0\), silent \(never connected\)$"):
        await rotation.start()
    await lab.set_node_state(old, NodeState.DOWN, agent_version="0.10.0")
    await lab.nodes.remove(lab.context(), "silent")
    assert (await rotation.start())["started"]


async def test_root_ca_rotation_deletes_unused_join_tokens(rotation):
    lab = rotation.lab
    used = list(lab.view.join_tokens.values())
    tokens = [await lab.create_token() for _ in range(new_root.MAX_TOKENS + 1)]
    with pytest.raises(Conflict, match="token rm"):
        await rotation.start()
    await lab.tokens.remove(lab.context(), tokens[0].token_id)
    await rotation.start()
    assert list(lab.view.join_tokens.values()) == used


async def test_finishing_a_root_ca_rotation_does_not_speed_up_the_rotation_of_the_service_ca(
    rotation,
):
    lab = rotation.lab
    service = await lab.create_service("red", certificate=True, is_global=True)
    await lab.run_rounds(lab.duty())
    await rotation.start()
    await rotation.finish()
    issuer = ServiceCertificates(lab.requests, lab.issuer)
    await issuer.issue(rotation.node, service.record.id, make_csr(new_key()))
    await rotation.duty.round()
    assert find_rotation(lab.view, "workload").record.step.value == "trust"
