"""A damaged record changes no file, and stops only the services that need it."""

import pytest

from strongroom.cluster.control.duties.placement import DOWN_AFTER_S
from strongroom.cluster.dispatcher.damage import REASON
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.store.records import Availability, Kind, NodeState, task_id, value_id
from tests.unit.dispatcher.lab import PATIENCE_S, DispatchLab

SOURCES = [Kind.SECRET, Kind.SECRET_VALUE]


@pytest.fixture
async def node_id(lab: DispatchLab) -> NodeId:
    """A node with the services `red` and `blue`, each with the secret of its name."""
    node_id = await lab.join("n1")
    for uid, name in enumerate(("red", "blue"), 23_001):
        await lab.secret(name, name.encode())
        await lab.service(name, name, uid=uid, gid=uid)
    await lab.settle(lab.duty())
    return node_id


async def damage(lab: DispatchLab, kind: Kind, node_id: NodeId) -> None:
    """Overwrite the record of this kind that belongs to `red`."""
    secret, service = lab.view.secret_by_name("red").record, lab.view.service_by_name("red").record
    task = task_id(ServiceId(service.id), node_id)
    ids = {
        Kind.SECRET: secret.id, Kind.SECRET_VALUE: value_id(secret.id, 1), Kind.TASK: task,
        Kind.TASK_STATUS: task, Kind.TASK_HISTORY: service.id,
    }  # fmt: skip
    key = lab.stores.key(kind, ids.get(kind, "any"))
    await lab.view.wait_for(await lab.stores.put_raw(key, b"damaged"), PATIENCE_S)
    assert [fault.kind for fault in lab.view.faults] == [kind]


@pytest.mark.parametrize("kind", [*SOURCES, Kind.TASK_STATUS, Kind.MANAGER, Kind.AUTHORITY])
async def test_other_service_of_the_node_gets_its_new_version(
    lab: DispatchLab, node_id: NodeId, kind: Kind
) -> None:
    async with lab.talk(node_id) as talk:
        await talk.carry_out(await talk.link.next(wire.Snapshot))
        await damage(lab, kind, node_id)
        await lab.rotate("blue", b"second")
        delta = await talk.link.next(wire.Delta)
        assert ([one.name for one in delta.changed], delta.removed) == (["blue"], ())
        await talk.carry_out(delta)
    assert lab.receipt(node_id, "blue", 2, "blue").acked_at is not None


@pytest.mark.parametrize("kind", SOURCES)
async def test_new_session_gets_a_placeholder_and_the_other_service(
    lab: DispatchLab, node_id: NodeId, kind: Kind
) -> None:
    await damage(lab, kind, node_id)
    async with lab.talk(node_id) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        assert {one.name: one.fault for one in snapshot.services} == {"red": REASON, "blue": ""}
        assert talk.link.values() == [b"blue"]


async def test_damaged_status_of_one_task_loses_no_ack_of_another(
    lab: DispatchLab, node_id: NodeId
) -> None:
    await damage(lab, Kind.TASK_STATUS, node_id)
    async with lab.talk(node_id) as talk:
        await talk.carry_out(await talk.link.next(wire.Snapshot))
    assert lab.receipt(node_id, "blue", 1, "blue").acked_at is not None


async def test_new_version_replaces_a_damaged_value(lab: DispatchLab, node_id: NodeId) -> None:
    await damage(lab, Kind.SECRET_VALUE, node_id)
    async with lab.talk(node_id) as talk:
        await talk.carry_out(await talk.link.next(wire.Snapshot))
        await lab.rotate("red", b"second")
        assert talk.link.opened(await talk.link.next(wire.Values)) == [b"second"]


@pytest.mark.parametrize("kind", [Kind.ROLLOUT, Kind.DELIVERY])
async def test_session_that_can_deliver_nothing_prolongs_the_lease_and_orders_the_wipe(
    lab: DispatchLab, node_id: NodeId, kind: Kind
) -> None:
    await damage(lab, kind, node_id)
    async with lab.talk(node_id) as talk:
        await talk.heard()
        await lab.evict(node_id)
        await talk.link.next(wire.Wipe)
        assert not any(isinstance(one, wire.Snapshot | wire.Values) for one in talk.link.sent)
        talk.link.say(wire.Ack(wire.RevisionPair(1, "first", 0), ()))


@pytest.mark.parametrize("kind", [Kind.SECRET, Kind.ROLLOUT])
async def test_session_ends_if_another_manager_is_intact(
    lab: DispatchLab, node_id: NodeId, kind: Kind
) -> None:
    await damage(lab, kind, node_id)
    lab.view.suspensions.has_intact_peer = True
    async with lab.talk(node_id) as talk:
        await talk.ended()


@pytest.mark.parametrize(
    ("kind", "red", "blue"),
    [
        (Kind.SECRET, "n1", "n2"),
        (Kind.SECRET_VALUE, "n1", "n2"),
        (Kind.TASK_HISTORY, "n2", "n2"),
        (Kind.JOIN_TOKEN, "n2", "n2"),
        (Kind.CLUSTER, "n1", "n1"),
        (Kind.DELIVERY, "n1", "n1"),
    ],
)
@pytest.mark.parametrize("cause", ["drained", "down"])
async def test_only_tasks_whose_files_can_be_delivered_move(
    lab: DispatchLab, node_id: NodeId, kind: Kind, red: str, blue: str, cause: str
) -> None:
    await lab.join("n2")
    if cause == "drained":
        await lab.nodes.update(lab.context(), "n1", add_labels={}, availability=Availability.DRAIN)
    else:
        await lab.state(node_id, NodeState.DOWN)
    await damage(lab, kind, node_id)
    duty = lab.duty()
    lab.clock.advance(DOWN_AFTER_S)
    await lab.settle(duty)
    assert (lab.placed("red"), lab.placed("blue")) == ({red}, {blue})
