"""Tests how agents request and renew node and service certificates in their sessions."""

import pytest

from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.rules.identity.authorities import (
    CONTROL,
    WORKLOAD,
    find_rotation,
    next_steps,
)
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol import wire
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.steps import Write
from tests.unit.dispatcher.lab import ConnectedAgent, DispatchLab


async def place_certificate_service(lab: DispatchLab, name: str) -> ServiceRecord:
    """Deploy a service that requests a TLS certificate, and return the service's record.

    It runs on the node `node-of-<name>`, which must already exist.
    """
    constraints = (f"node.name==node-of-{name}",)
    stored = await lab.create_service(name, certificate=True, constraints=constraints, uid=21_001)
    await lab.run_rounds(lab.duty())
    return stored.record


async def test_node_can_obtain_a_certificate_for_a_service_that_needs_one(
    lab: DispatchLab,
) -> None:
    node_id = await lab.join("node-of-red")
    red = await place_certificate_service(lab, "red")
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        assert [
            (assignment.service_id, assignment.certificate) for assignment in snapshot.services
        ] == [(red.id, True)]
        agent.link.send_as_agent(wire.ServiceSigningRequest(red.id, make_csr(new_key())))
        response = await agent.link.next(wire.ServiceCertificate)
        assert response.service_id == red.id
        assert len(response.chain) == 2


@pytest.mark.threat("T-30")
async def test_refused_certificate_request_does_not_end_the_session(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service()
    await lab.join("node-of-blue")
    blue = await place_certificate_service(lab, "blue")
    async with lab.connect_agent(node_id) as agent:
        for service_id in (blue.id, "no-such-service"):
            agent.link.send_as_agent(wire.ServiceSigningRequest(service_id, make_csr(new_key())))
            refused = await agent.link.next(wire.ServiceCertificateRefused)
            assert refused.service_id == service_id
            assert refused.code == "permission_denied"
        await agent.wait_until_processed()


async def renew_certificate(agent: ConnectedAgent, service_id: str) -> None:
    agent.link.send_as_agent(wire.ServiceSigningRequest(service_id, make_csr(new_key())))
    await agent.link.next(wire.ServiceCertificate)


async def test_agent_is_asked_to_renew_certificates_in_each_step_of_a_ca_rotation(
    lab: DispatchLab,
) -> None:
    node_id = await lab.join("node-of-red")
    red = await place_certificate_service(lab, "red")
    async with lab.connect_agent(node_id) as agent:
        await renew_certificate(agent, red.id)
        await Authorities(lab.requests, lab.entropy).rotate(lab.context(), WORKLOAD)
        assert await agent.link.next(wire.RenewEarly) == wire.RenewEarly((red.id,))
        await renew_certificate(agent, red.id)
        new = find_rotation(lab.view, WORKLOAD)
        assert new is not None
        await lab.store.commit(Write(tuple(next_steps(lab.view, new, lab.clock.now_s()))))
        assert await agent.link.next(wire.RenewEarly) == wire.RenewEarly((red.id,))


async def test_ca_rotation_asks_an_agent_only_once_to_renew_its_node_certificate(lab: DispatchLab):
    node_id = await lab.join("n1")
    async with lab.connect_agent(node_id) as agent:
        await Authorities(lab.requests, lab.entropy).rotate(lab.context(), CONTROL)
        assert await agent.link.next(wire.RenewEarly) == wire.RenewEarly((), node=True)
        agent.link.send_as_agent(wire.SigningRequest(make_csr(new_key())))
        assert len((await agent.link.next(wire.Certificate)).control) == 2
        await agent.wait_until_processed()
        assert sum(isinstance(message, wire.RenewEarly) for message in agent.link.sent) == 1


async def test_agent_is_asked_to_renew_again_if_its_new_certificate_was_lost(lab: DispatchLab):
    """A restart can lose a node's new certificate. A CA rotation cannot finish until the node has
    one, so the manager must repeat its request.
    """
    node_id = await lab.join("n1")
    await Authorities(lab.requests, lab.entropy).rotate(lab.context(), CONTROL)
    await lab.enrolment.renew_node(node_id, make_csr(new_key()))
    new, old = lab.view.nodes[node_id].record.serials
    for serial, is_asked in ((old, True), (new, False)):
        async with lab.connect_agent(node_id, serial=serial) as agent:
            await agent.link.next(wire.Snapshot)
            await agent.wait_until_processed()
            assert (wire.RenewEarly((), node=True) in agent.link.sent) is is_asked


async def test_agent_renews_all_certificates_after_the_store_is_restored(lab: DispatchLab) -> None:
    """After a restore, the agent's certificates may come from a CA that the backup lacks."""
    node_id = await lab.join("node-of-red")
    red = await place_certificate_service(lab, "red")
    own = wire.RevisionPair(*lab.store.incarnation, 1)
    for highest, expected in ((own, []), (wire.RevisionPair(0, "lost", 9), [(red.id,)])):
        async with lab.connect_agent(node_id, highest=highest) as agent:
            await agent.link.next(wire.Snapshot)
            await renew_certificate(agent, red.id)
            await agent.wait_until_processed()
            early = [message for message in agent.link.sent if isinstance(message, wire.RenewEarly)]
            assert early == [wire.RenewEarly(ids) for ids in expected]
