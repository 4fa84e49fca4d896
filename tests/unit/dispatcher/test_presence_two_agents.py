"""A cloned machine: two agents run with one identity."""

import pytest

from strongroom.cluster.dispatcher.presence import Presence
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.pki.node_envelope import NodeKeys
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import SessionExpired
from strongroom.cluster.protocol.ids import NodeId
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import ADMIN
from tests.unit.dispatcher.lab import DispatchLab, build_hello


def get_rival(lab: DispatchLab, node_id: NodeId) -> str:
    stored = lab.view.node_statuses.get(node_id)
    assert stored is not None
    return stored.record.rival


def is_acked(lab: DispatchLab, node_id: NodeId, number: int) -> bool:
    receipt = lab.receipt(node_id, "db", number)
    return receipt is not None and receipt.acked_at is not None


async def test_ack_is_not_trusted_while_two_agents_share_an_identity(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as copy:
        await copy.acknowledge(await copy.link.next(wire.Snapshot))
        async with lab.connect_agent(node_id) as original:
            await original.acknowledge(await original.link.next(wire.Snapshot))
            await copy.acknowledge(await copy.link.next(wire.Snapshot))
            assert get_rival(lab, node_id).endswith(copy.session.session_id)
            await lab.rotate("db", b"new")
            await original.acknowledge(await original.link.next(wire.Delta))
            assert not is_acked(lab, node_id, 2)
            await copy.link.next(wire.Delta)
            copy.link.send_as_agent(SessionExpired())
            await copy.wait_until_ended()
            await lab.presence._clear_departed_rivals()
            assert not get_rival(lab, node_id)
            await original.acknowledge(await original.link.next(wire.Snapshot))
            assert is_acked(lab, node_id, 2)


@pytest.mark.threat("T-78")
@pytest.mark.control("T-78", without="cluster/dispatcher/presence.py::Presence.is_contested")
async def test_cloned_agent_cannot_acknowledge_for_the_original_node(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as original:
        await original.acknowledge(await original.link.next(wire.Snapshot))
        async with lab.connect_agent(node_id) as copy:
            await copy.acknowledge(await copy.link.next(wire.Snapshot))
            await original.acknowledge(await original.link.next(wire.Snapshot))
            assert get_rival(lab, node_id)
            await lab.rotate("db", b"new")
            await copy.acknowledge(await copy.link.next(wire.Delta))
            assert not is_acked(lab, node_id, 2)
            # Without the mechanism the copy's word is taken for the node's.
            monkeypatch.setattr(Presence, "is_contested", lambda *_: False)
            await lab.rotate("db", b"newer")
            await copy.acknowledge(await copy.link.next(wire.Delta))
            assert is_acked(lab, node_id, 3)


async def test_cloned_agents_are_detected_on_different_managers(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    """Cloning a running machine gives two agents the same identity and boot id. The duplicate must
    be reported even if each connects to a different manager, so that no manager sees both.
    """
    other = DispatchLab(stores, await stores.open("m2", "b2"), "m2")
    since, events = str(lab.store.revision(lab.view.revision)), Events(lab.requests)
    node_id = await lab.deploy_service("db")
    await other.store.barrier()
    async with lab.connect_agent(node_id) as original:
        await original.acknowledge(await original.link.next(wire.Snapshot))
        async with other.connect_agent(node_id) as copy:
            await copy.acknowledge(await copy.link.next(wire.Snapshot))
            await original.acknowledge(await original.link.next(wire.Snapshot))
            assert get_rival(lab, node_id) == f"m1/{original.session.session_id}"
        await other.store.barrier()  # in a manager, the next sweep makes up for a view that lags
        await other.presence._clear_departed_rivals()
    stream = await events.open(lambda: ADMIN, EventFilter(types=frozenset({"node"})), since=since)
    changes = [line["attributes"] async for line in stream if "type" in line]
    assert {"rival.old": None, "rival.new": "127.0.0.1"} in changes
    assert {"rival.old": "127.0.0.1", "rival.new": None} in changes


async def test_renewed_session_on_another_manager_is_not_taken_for_a_clone(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    other = DispatchLab(stores, await stores.open("m2", "b2"), "m2")
    node_id = await lab.deploy_service("db")
    await other.store.barrier()
    hello = build_hello(envelope_keys=NodeKeys.generate(node_id).public_keys())
    async with lab.connect_agent(node_id, hello=hello) as before:
        await before.acknowledge(await before.link.next(wire.Snapshot))
        async with other.connect_agent(node_id, hello=hello) as renewed:
            await renewed.acknowledge(await renewed.link.next(wire.Snapshot))
            await lab.store.barrier()
            await before.wait_until_processed()
            assert (
                len([message for message in before.link.sent if isinstance(message, wire.Snapshot)])
                == 1
            )
            assert not get_rival(lab, node_id)


async def test_restarted_agent_is_not_taken_for_a_clone(lab: DispatchLab) -> None:
    """After an agent restarts, its old session may still be open, so the node seems to have two
    agents. Only the new session responds, so the manager must not report a cloned machine.
    """
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as before:
        await before.acknowledge(await before.link.next(wire.Snapshot))
        async with lab.connect_agent(node_id) as after:
            await after.acknowledge(await after.link.next(wire.Snapshot))
            assert not get_rival(lab, node_id)
            await lab.rotate("db", b"new")
            await after.acknowledge(await after.link.next(wire.Delta))
            assert is_acked(lab, node_id, 2)
