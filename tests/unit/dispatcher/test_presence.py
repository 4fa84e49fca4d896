"""A node is marked down only after it has had no session with any manager for a while."""

import pytest

from strongroom.cluster.dispatcher.presence import DOWN_AFTER_S, Presence, mark_down
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import ManagerId, NodeId
from strongroom.cluster.store.records.members import NodeState, NodeStatusRecord
from tests.unit.dispatcher.lab import DispatchLab


def get_node_status(lab: DispatchLab, node_id: NodeId) -> NodeStatusRecord:
    stored = lab.view.node_statuses.get(node_id)
    assert stored is not None
    return stored.record


async def connect_and_disconnect(lab: DispatchLab) -> NodeId:
    """Add a node, connect and disconnect its agent, and return the node's id."""
    node_id = await lab.join("one", ready=False)
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
    return node_id


async def test_open_session_makes_a_node_ready(lab: DispatchLab) -> None:
    node_id = await lab.join("one", ready=False)
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
        found = get_node_status(lab, node_id)
        assert found.state == NodeState.READY
        assert found.manager_id == "m1"
        assert found.mounts == "kernel"
        assert found.strength == "secure"
        assert found.session_id == agent.session.session_id
        assert lab.presence.sessions_of(node_id) == (agent.session,)


async def test_node_is_down_once_it_was_gone_long_enough(lab: DispatchLab) -> None:
    node_id = await connect_and_disconnect(lab)
    await lab.presence._mark_silent_nodes_down()
    lab.clock.advance(DOWN_AFTER_S - 1)
    await lab.presence._mark_silent_nodes_down()
    assert get_node_status(lab, node_id).state is NodeState.READY
    lab.clock.advance(1)
    await lab.presence._mark_silent_nodes_down()
    assert get_node_status(lab, node_id).state is NodeState.DOWN
    assert get_node_status(lab, node_id).since == lab.clock.now_s()


async def test_reconnecting_resets_the_timer_that_marks_a_node_down(lab: DispatchLab) -> None:
    node_id = await connect_and_disconnect(lab)
    await lab.presence._mark_silent_nodes_down()
    lab.clock.advance(DOWN_AFTER_S - 1)
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
        await lab.presence._mark_silent_nodes_down()
    lab.clock.advance(DOWN_AFTER_S - 1)
    await lab.presence._mark_silent_nodes_down()
    assert get_node_status(lab, node_id).state is NodeState.READY


async def test_node_that_moved_to_another_manager_is_not_marked_down(lab: DispatchLab) -> None:
    node_id = await connect_and_disconnect(lab)
    await lab.presence._mark_silent_nodes_down()
    await lab.set_node_state(node_id, NodeState.READY, manager_id=ManagerId("m2"))
    lab.clock.advance(DOWN_AFTER_S * 2)
    await lab.presence._mark_silent_nodes_down()
    assert get_node_status(lab, node_id).state is NodeState.READY


async def test_node_that_came_back_to_the_same_manager_is_not_marked_down(
    lab: DispatchLab,
) -> None:
    """A node may reconnect just after the manager has decided to mark it as down. That outdated
    decision must not be stored, or a connected node would be listed as down.
    """
    node_id = await connect_and_disconnect(lab)
    before = get_node_status(lab, node_id)
    async with lab.connect_agent(node_id) as agent:
        await agent.link.next(wire.Snapshot)
        await mark_down(lab.store, before, lab.clock)
        assert get_node_status(lab, node_id).state is NodeState.READY
        await mark_down(lab.store, get_node_status(lab, node_id), lab.clock)
        assert get_node_status(lab, node_id).state is NodeState.DOWN


async def test_restarted_manager_marks_down_nodes_that_do_not_reconnect(lab: DispatchLab) -> None:
    """Only the manager that a node was connected to watches for its absence. If that manager forgot
    the node in a restart, a dead node would stay listed as ready.
    """
    node_id = await lab.join("one")
    again = Presence(lab.store, lab.clock, ManagerId("m1"))
    await again._mark_silent_nodes_down()
    lab.clock.advance(DOWN_AFTER_S)
    await again._mark_silent_nodes_down()
    assert get_node_status(lab, node_id).state is NodeState.DOWN


@pytest.mark.parametrize("what", ["rotate", "remove", "evict"])
async def test_node_is_notified_of_a_secret_rotation_a_service_removal_and_its_own_eviction(
    lab: DispatchLab, what: str
) -> None:
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        if what == "rotate":
            await lab.rotate("db", b"second")
        elif what == "remove":
            await lab.remove_service("red")
        else:
            await lab.evict(node_id)
        await agent.link.next(wire.Wipe if what == "evict" else wire.Delta)
