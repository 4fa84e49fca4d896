"""A manager catches up with the store before it refuses a node as unknown."""

from strongroom.cluster.control.rules.recovery.admission import NodeCertificate
from strongroom.cluster.control.rules.recovery.nodes_ahead import UNKNOWN_NODE
from strongroom.cluster.dispatcher.refused_nodes import NOT_ACCEPTED, hear_refused
from strongroom.cluster.protocol.ids import NodeId
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import ControlLab
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine


async def fetch_refusal_reason(lab: DispatchLab, node_id: NodeId) -> str:
    presented = NodeCertificate("1f", "digest", 0.0)
    return (await hear_refused(lab.parts, node_id, presented, None, "127.0.0.1")).message


async def test_node_without_a_record_is_unknown(lab: DispatchLab) -> None:
    assert await fetch_refusal_reason(lab, NodeId("nobody")) == UNKNOWN_NODE


async def test_node_that_has_just_joined_at_another_manager_is_not_called_unknown(
    lab: DispatchLab, stores: StoreFixture, engine: WatchedEngine
) -> None:
    engine.flowing.clear()
    node_id = await ControlLab(stores, await stores.open("m2", "b2")).join("n1", ready=False)
    assert lab.view.nodes.get(node_id) is None

    async def catch_up() -> None:
        engine.flowing.set()

    engine.before_barrier = catch_up
    assert await fetch_refusal_reason(lab, node_id) == NOT_ACCEPTED
