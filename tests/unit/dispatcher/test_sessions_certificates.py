"""Certificates of services over a session: an answer, or a refusal that does not end it."""

import msgspec
import pytest

from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.rules.identity.authorities import (
    CONTROL,
    WORKLOAD,
    find_rotation,
    next_steps,
)
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.steps import Write
from tests.unit.dispatcher.lab import DispatchLab, Talk, hello_of


async def wanting(lab: DispatchLab, name: str) -> ServiceRecord:
    """Place a service that wants a certificate on its node, which has joined."""
    constraints = (f"node.name==node-of-{name}",)
    stored = await lab.service(name, certificate=True, constraints=constraints, uid=21_001)
    await lab.settle(lab.duty())
    return stored.record


async def test_manifest_says_that_a_certificate_belongs_to_the_set(lab: DispatchLab) -> None:
    node_id = await lab.join("node-of-red")
    red = await wanting(lab, "red")
    async with lab.talk(node_id) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        assert [(one.service_id, one.certificate) for one in snapshot.services] == [(red.id, True)]
        talk.link.say(wire.ServiceSigningRequest(red.id, make_csr(new_key())))
        answer = await talk.link.next(wire.ServiceCertificate)
        assert answer.service_id == red.id
        assert len(answer.chain) == 2


@pytest.mark.threat("T-30")
async def test_refusal_does_not_end_the_session(lab: DispatchLab) -> None:
    node_id = await lab.running()
    await lab.join("node-of-blue")
    blue = await wanting(lab, "blue")
    async with lab.talk(node_id) as talk:
        for service_id in (blue.id, "no-such-service"):
            talk.link.say(wire.ServiceSigningRequest(service_id, make_csr(new_key())))
            refused = await talk.link.next(wire.ServiceCertificateRefused)
            assert refused.service_id == service_id
            assert refused.code == "permission_denied"
        await talk.heard()


async def renew(talk: Talk, service_id: str) -> None:
    talk.link.say(wire.ServiceSigningRequest(service_id, make_csr(new_key())))
    await talk.link.next(wire.ServiceCertificate)


async def test_agent_is_asked_for_new_certificates_in_each_step_of_a_rotation(
    lab: DispatchLab,
) -> None:
    node_id = await lab.join("node-of-red")
    red = await wanting(lab, "red")
    keys = NodeKeys.generate(node_id).public_keys()
    hello = msgspec.structs.replace(hello_of(envelope_keys=keys), renews_early=True)
    async with lab.talk(node_id, hello=hello) as talk:
        await renew(talk, red.id)
        await Authorities(lab.requests, lab.entropy).rotate(lab.context(), WORKLOAD)
        assert await talk.link.next(wire.RenewEarly) == wire.RenewEarly((red.id,))
        await renew(talk, red.id)
        new = find_rotation(lab.view, WORKLOAD)
        assert new is not None
        await lab.store.commit(Write(tuple(next_steps(lab.view, new, lab.clock.now_s()))))
        assert await talk.link.next(wire.RenewEarly) == wire.RenewEarly((red.id,))


async def test_agent_of_an_earlier_release_is_not_asked(lab: DispatchLab) -> None:
    """It would end the session."""
    node_id = await lab.join("node-of-red")
    red = await wanting(lab, "red")
    async with lab.talk(node_id) as talk:
        await renew(talk, red.id)
        await Authorities(lab.requests, lab.entropy).rotate(lab.context(), WORKLOAD)
        await lab.service("blue", constraints=("node.name==node-of-red",), uid=21_002)
        await lab.settle(lab.duty())
        await talk.link.next(wire.Delta)
        assert not any(isinstance(one, wire.RenewEarly) for one in talk.link.sent)


async def test_agent_is_asked_once_to_renew_the_nodes_certificate(lab: DispatchLab) -> None:
    node_id = await lab.join("n1")
    keys = NodeKeys.generate(node_id).public_keys()
    hello = msgspec.structs.replace(hello_of(envelope_keys=keys), renews_early=True)
    async with lab.talk(node_id, hello=hello) as talk:
        await Authorities(lab.requests, lab.entropy).rotate(lab.context(), CONTROL)
        assert await talk.link.next(wire.RenewEarly) == wire.RenewEarly((), node=True)
        talk.link.say(wire.SigningRequest(make_csr(new_key())))
        assert len((await talk.link.next(wire.Certificate)).control) == 2
        await talk.heard()
        assert sum(isinstance(one, wire.RenewEarly) for one in talk.link.sent) == 1


async def test_agent_is_asked_again_if_its_new_certificate_did_not_arrive(lab: DispatchLab) -> None:
    """The rotation waits until the node uses it, and a restarted agent has forgotten to ask."""
    node_id = await lab.join("n1")
    keys = NodeKeys.generate(node_id).public_keys()
    hello = msgspec.structs.replace(hello_of(envelope_keys=keys), renews_early=True)
    await Authorities(lab.requests, lab.entropy).rotate(lab.context(), CONTROL)
    await lab.enrolment.renew_node(node_id, make_csr(new_key()))
    new, old = lab.view.nodes[node_id].record.serials
    for serial, is_asked in ((old, True), (new, False)):
        async with lab.talk(node_id, hello=hello, serial=serial) as talk:
            await talk.link.next(wire.Snapshot)
            await talk.heard()
            assert (wire.RenewEarly((), node=True) in talk.link.sent) is is_asked


async def test_agent_from_another_incarnation_renews_all_certificates(lab: DispatchLab) -> None:
    """They may be of an authority that was created after the backup."""
    node_id = await lab.join("node-of-red")
    red = await wanting(lab, "red")
    keys = NodeKeys.generate(node_id).public_keys()
    own = wire.RevisionPair(*lab.store.incarnation, 1)
    for highest, asked in ((own, []), (wire.RevisionPair(0, "lost", 9), [(red.id,)])):
        hello = hello_of(highest=highest, envelope_keys=keys)
        hello = msgspec.structs.replace(hello, renews_early=True)
        async with lab.talk(node_id, hello=hello) as talk:
            await talk.link.next(wire.Snapshot)
            await renew(talk, red.id)
            await talk.heard()
            early = [one for one in talk.link.sent if isinstance(one, wire.RenewEarly)]
            assert early == [wire.RenewEarly(ids) for ids in asked]
