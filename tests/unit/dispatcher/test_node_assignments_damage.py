"""A damaged record changes no file, and stops only the services that need it."""

import asyncio

import msgspec
import pytest

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.duties.node_states import DOWN_AFTER_S
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.rules.delivery.delivery import DAMAGED
from strongroom.cluster.control.rules.rollouts import rollbacks
from strongroom.cluster.dispatcher import unacknowledged
from strongroom.cluster.manager.reporting.damage import damage_findings
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.errors import Conflict, IntegrityError
from strongroom.cluster.protocol.ids import ManagerId, NodeId, ServiceId
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.records.secrets import value_id
from strongroom.cluster.store.records.services import task_id
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.dispatcher.deliveries import issue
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
        assert [one.name for one in delta.changed] == ["blue"]
        assert delta.removed == ()
        await talk.carry_out(delta)
    assert lab.receipt(node_id, "blue", 2, "blue").acked_at is not None


@pytest.mark.parametrize("kind", SOURCES)
async def test_new_session_gets_a_placeholder_and_the_other_service(
    lab: DispatchLab, node_id: NodeId, kind: Kind
) -> None:
    await damage(lab, kind, node_id)
    async with lab.talk(node_id) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        assert {one.name: one.fault for one in snapshot.services} == {"red": DAMAGED, "blue": ""}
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
        await lab.nodes.update(lab.context(), "n1", NodeChange(availability="drain"))
    else:
        await lab.state(node_id, NodeState.DOWN)
    await damage(lab, kind, node_id)
    duty = lab.duty()
    lab.clock.advance(DOWN_AFTER_S)
    await lab.settle(duty)
    assert lab.placed("red") == {red}
    assert lab.placed("blue") == {blue}


async def wait_for_suspension(lab: DispatchLab) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while "deliveries" not in lab.view.suspensions.reasons:  # noqa: ASYNC110  # it has no event
            await asyncio.sleep(0.01)


def status_of(lab: DispatchLab, principal: Principal = ADMIN) -> list[str]:
    return [one["why"] for one in damage_findings(lab.view, principal, {}, ManagerId("m1"))]


async def test_no_rollback_makes_a_damaged_value_primary(lab: DispatchLab, node_id: NodeId) -> None:
    await lab.rotate("red", b"second")
    await damage(lab, Kind.SECRET_VALUE, node_id)
    with pytest.raises(IntegrityError, match="version 1 of secret 'red' is damaged"):
        await lab.versions.rollback(lab.context(), "red", Rollback())
    (rollout,) = (one for one in lab.view.rollouts.values() if one.record.before_version == 1)
    with pytest.raises(Conflict, match="version 1 of secret 'red' is damaged"):
        rollbacks.begin(lab.view, rollout, "failed", lab.clock.now_s())
    assert lab.view.secret_by_name("red").record.primary.number == 2


async def test_tasks_are_shown_beside_their_damaged_secret(
    lab: DispatchLab, node_id: NodeId
) -> None:
    await damage(lab, Kind.SECRET, node_id)
    (task,) = lab.services.tasks(ADMIN, "red")
    assert not lab.services.list_tasks(ADMIN, "red")["waiting"]
    assert [(one["source"], one["version_desired"]) for one in task["references"]] == [
        ("red", None)
    ]


async def test_deliveries_are_reported_as_suspended_only_until_they_work(
    lab: DispatchLab, node_id: NodeId
) -> None:
    """The first delivery finds the damaged value; the next one leaves its service out."""
    key = lab.stores.key(Kind.SECRET_VALUE, value_id(lab.view.secret_by_name("red").record.id, 1))
    row = lab.view.secret_values.rows[key]
    changed = row.sealed[:-1] + bytes([row.sealed[-1] ^ 1])
    lab.view.secret_values.rows[key] = msgspec.structs.replace(row, sealed=changed)
    async with lab.talk(node_id) as talk:
        await wait_for_suspension(lab)
        await lab.rotate("blue", b"second")
        await talk.carry_out(await talk.link.next(wire.Snapshot))
    (finding,) = status_of(lab)
    assert "(version 1 of red)" in finding


async def test_agents_are_not_blamed_for_suspended_deliveries(
    lab: DispatchLab, node_id: NodeId
) -> None:
    await damage(lab, Kind.TASK, node_id)
    async with lab.talk(node_id) as talk:
        await talk.heard()
        await wait_for_suspension(lab)
        lab.clock.advance(unacknowledged.OVERDUE_S)
        (finding,) = (one["why"] for one in unacknowledged.findings(lab.view, lab.presence.acks))
    assert "deliveries are suspended" in finding
    assert "restart" not in finding


async def test_a_kind_that_is_damaged_as_a_whole_names_no_object(
    lab: DispatchLab, node_id: NodeId
) -> None:
    """As after a broken audit chain."""
    lab.view.report_fault(Kind.SERVICE, "a record is newer than in the audit chain")
    (finding,) = status_of(lab)
    assert "kind service failed its integrity check (no record of this kind is trusted)" in finding


async def test_only_those_who_may_verify_the_audit_are_told_to(
    lab: DispatchLab, node_id: NodeId
) -> None:
    await damage(lab, Kind.SECRET, node_id)
    assert "(red); run `strongroom audit verify`, " in status_of(lab)[0]
    assert "run `strongroom audit verify --admin-socket`" in status_of(lab, LOCAL_ROOT)[0]
    assert "integrity check; tell an admin" in status_of(lab, DEPLOYER)[0]


@pytest.mark.parametrize("kind", SOURCES)
async def test_other_service_of_the_node_is_issued_its_value(lab, node_id, kind):
    await damage(lab, kind, node_id)
    assert await issue(lab, node_id, "blue", "blue") == (1, b"blue")
    with pytest.raises(IntegrityError):
        await issue(lab, node_id, "red", "red")
