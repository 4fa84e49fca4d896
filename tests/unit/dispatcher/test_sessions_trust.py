"""Replacing a node's key by means of a trust token ends the sessions that use its old key."""

import asyncio
from contextlib import suppress

import pytest

from strongroom.cluster.dispatcher import sessions
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import SessionExpired
from tests.unit.control.operations.trust_tokens import (
    create_trust_token,
    get_node_serials,
    spend_trust_token,
)
from tests.unit.dispatcher.lab import ConnectedAgent, DispatchLab, FakeAgentConnection, build_hello


async def is_value_sent_to_old_session(lab: DispatchLab, node_id: str, value: bytes) -> bool:
    """Return whether an agent still receives secrets after its node's key has been replaced.

    Connect an agent with the old key, replace the key, and then rotate a secret to `value`.
    """

    async def ignore(_message) -> None:
        pass

    keys = NodeKeys.generate(node_id)
    link = FakeAgentConnection(ignore, keys)
    session = sessions.AgentSession(lab.parts, node_id, link, "", get_node_serials(lab, node_id)[0])
    link.send_as_agent(build_hello(envelope_keys=keys.public_keys()))
    agent = ConnectedAgent(session, link, asyncio.create_task(session.run()))
    await agent.acknowledge(await link.next(wire.Snapshot))
    for _ in range(2):  # its own renewals do not end it
        link.send_as_agent(wire.SigningRequest(make_csr(new_key())))
        await link.next(wire.Certificate)
    await agent.wait_until_processed()
    before = len(link.sent)
    await spend_trust_token(lab, await create_trust_token(lab, "node-of-red"), node_id)
    await lab.rotate("db", value)
    sent = asyncio.create_task(link.next(wire.Values))
    await asyncio.wait((sent, agent.running), return_when=asyncio.FIRST_COMPLETED)
    assert agent.running.done() or sent.result()
    sent.cancel()
    link.send_as_agent(SessionExpired())
    with suppress(SessionExpired):
        await agent.wait_until_ended()
    assert not any(isinstance(message, wire.Wipe) for message in link.sent), (
        "the real node may be there"
    )
    return any(isinstance(message, wire.Values) for message in link.sent[before:])


@pytest.mark.control(
    "T-132", without="cluster/control/rules/recovery/admission.py::check_not_replaced"
)
async def test_replacing_a_nodes_key_stops_deliveries_to_sessions_that_use_the_old_key(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = await lab.deploy_service("db")
    assert not await is_value_sent_to_old_session(lab, node_id, b"two")
    monkeypatch.setattr(sessions, "check_not_replaced", lambda _node, _serials: None)
    assert await is_value_sent_to_old_session(lab, node_id, b"three")
