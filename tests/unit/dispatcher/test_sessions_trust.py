"""A trust token ends the sessions of the node's old key."""

import asyncio
from contextlib import suppress

import pytest

from strongroom.cluster.dispatcher import sessions
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import SessionExpired
from tests.unit.control.operations.trust_tokens import serials_of, spend, token_for
from tests.unit.dispatcher.lab import DispatchLab, FakeLink, Talk, hello_of


async def is_value_sent_to_old_session(lab: DispatchLab, node_id: str, value: bytes) -> bool:
    """Replace a node's key by a trust token; return whether its old session gets a new value."""

    async def ignore(_message) -> None:
        pass

    keys = NodeKeys.generate(node_id)
    link = FakeLink(ignore, keys)
    session = sessions.AgentSession(lab.parts, node_id, link, "", serials_of(lab, node_id)[0])
    link.say(hello_of(envelope_keys=keys.public_keys()))
    agent = Talk(session, link, asyncio.create_task(session.run()))
    await agent.carry_out(await link.next(wire.Snapshot))
    for _ in range(2):  # its own renewals do not end it
        link.say(wire.SigningRequest(make_csr(new_key())))
        await link.next(wire.Certificate)
    await agent.heard()
    before = len(link.sent)
    await spend(lab, await token_for(lab, "node-of-red"), node_id)
    await lab.rotate("db", value)
    sent = asyncio.create_task(link.next(wire.Values))
    await asyncio.wait((sent, agent.running), return_when=asyncio.FIRST_COMPLETED)
    assert agent.running.done() or sent.result()
    sent.cancel()
    link.say(SessionExpired())
    with suppress(SessionExpired):
        await agent.ended()
    assert not any(isinstance(message, wire.Wipe) for message in link.sent), (
        "the real node may be there"
    )
    return any(isinstance(message, wire.Values) for message in link.sent[before:])


@pytest.mark.control(
    "T-132", without="cluster/control/rules/recovery/admission.py::check_not_replaced"
)
async def test_trust_token_stops_deliveries_to_the_session_of_the_old_key(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = await lab.running("db")
    assert not await is_value_sent_to_old_session(lab, node_id, b"two")
    monkeypatch.setattr(sessions, "check_not_replaced", lambda _node, _serials: None)
    assert await is_value_sent_to_old_session(lab, node_id, b"three")
