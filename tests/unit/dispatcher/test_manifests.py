"""Each update sent to an agent (a manifest) lists the ids of the requests that caused it, for the
node's log.
"""

import msgspec

from strongroom.cluster.dispatcher.assignments import assignments_of, difference
from strongroom.cluster.dispatcher.manifests import manifest_of
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.ids import NodeId, is_id
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.secrets import VersionedRecord
from strongroom.cluster.store.records.services import ServiceRecord
from tests.unit.control.lab import build_service_draft
from tests.unit.control.rollout_lab import Fleet
from tests.unit.dispatcher.lab import DispatchLab

REVISION = wire.RevisionPair(1, "first", 7)


def get_secret(lab: DispatchLab, name: str = "db") -> VersionedRecord:
    stored = lab.view.secret_by_name(name)
    assert stored is not None
    return stored.record


def get_service(lab: DispatchLab, name: str) -> ServiceRecord:
    stored = lab.view.service_by_name(name)
    assert stored is not None
    return stored.record


async def rotate_secret(lab: DispatchLab, name: str = "db") -> str:
    """Rotate a secret and return the request's id."""
    context = lab.context()
    await lab.secrets.rotate(context, name, SecretBytes(b"next"))
    return context.request_id


async def test_new_node_is_sent_the_ids_of_the_requests_that_created_its_services_and_secrets(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db", "tls")
    made = {
        version.request_id for name in ("db", "tls") for version in get_secret(lab, name).versions
    }
    made.add(get_service(lab, "red").request_id)
    assert len(made) == 3
    assert all(map(is_id, made))
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
    assert set(snapshot.request_ids) == made


async def test_delta_message_has_only_the_id_of_the_request_that_caused_it(lab: DispatchLab):
    node_id = await lab.deploy_service("db", "tls")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        rotation = await rotate_secret(lab)
        delta = await agent.link.next(wire.Delta)
        assert delta.request_ids == (rotation,)
        await agent.acknowledge(delta)
        update = lab.context()
        here = ("node.name==node-of-red",)
        draft = build_service_draft("red", "db", "tls", uid=21_234, constraints=here)
        await lab.services.update(update, "red", draft)
        delta = await agent.link.next(wire.Delta)
        assert delta.request_ids == (update.request_id,)
        await agent.acknowledge(delta)
        back = lab.context()
        await lab.versions.rollback(back, "db", Rollback())
        assert (await agent.link.next(wire.Delta)).request_ids == (back.request_id,)


async def test_reconnecting_node_is_sent_request_ids_only_for_the_changes_that_it_missed(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db", "tls")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
    async with lab.connect_agent(node_id) as agent:
        assert (await agent.link.next(wire.Snapshot)).request_ids == ()
    rotation = await rotate_secret(lab)
    async with lab.connect_agent(node_id) as agent:
        assert (await agent.link.next(wire.Snapshot)).request_ids == (rotation,)


async def test_node_is_sent_the_request_id_of_a_secret_rollback(
    lab: DispatchLab,
) -> None:
    """An update to a node carries the id of the request that caused it. Before a rollback, a node
    may already have the older version as `db.previous`. The manager must not conclude that the node
    has seen the rollback, and omit its id.
    """
    node_id = await lab.deploy_service("db")
    both = (ReferenceDraft(source="db", previous=True),)
    here = ("node.name==node-of-red",)
    await lab.services.update(
        lab.context(), "red", build_service_draft("red", references=both, constraints=here)
    )
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        rotation = await rotate_secret(lab)
        delta = await agent.link.next(wire.Delta)
        assert delta.request_ids == (rotation,)
        assert sorted(file.version for file in delta.changed[0].files) == [1, 2]
        await agent.acknowledge(delta)
        back = lab.context()
        await lab.versions.rollback(back, "db", Rollback())
        assert (await agent.link.next(wire.Delta)).request_ids == (back.request_id,)


async def test_request_id_of_a_failed_update_is_resent_in_the_next_session(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db")
    update = lab.context()
    here = ("node.name==node-of-red",)
    draft = build_service_draft("red", "db", uid=21_234, constraints=here)
    await lab.services.update(update, "red", draft)
    await lab.report_mounted("red", node_id, {"db": 1}, error="no room")
    assert await fetch_request_ids(lab, node_id) == (update.request_id,)
    await lab.report_mounted("red", node_id, {"db": 1})
    assert await fetch_request_ids(lab, node_id) == ()


async def test_node_gets_a_rotations_request_id_when_the_rollout_reaches_it(
    lab: DispatchLab,
) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    early = fleet.nodes[0]
    async with lab.connect_agent(early) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        rollout = await fleet.rotate()
        rotation = get_secret(lab).primary.request_id
        canary = fleet.find_canary()
        waiting = next(node for node in fleet.nodes if node not in {canary, early})
        assert await fetch_request_ids(lab, waiting) == ()
        assert await fetch_request_ids(lab, canary) == (rotation,)
        while fleet.rollout(rollout).finished_at is None:
            await fleet.report()
        assert (await agent.link.next(wire.Delta)).request_ids == (rotation,)


async def test_only_the_canary_gets_the_request_id_of_a_staged_service_update(
    lab: DispatchLab,
) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    update = lab.context()
    await lab.create_secret("further", b"further")
    await lab.services.update(update, "app", fleet.draft("db", "further"))
    await fleet.run_placement()
    seen = sorted([await fetch_request_ids(lab, node) for node in fleet.nodes])
    assert seen[:2] == [(), ()]
    assert set(seen[2]) == {update.request_id, get_secret(lab, "further").primary.request_id}


async def test_automatic_rollback_has_no_request_id(lab: DispatchLab) -> None:
    fleet = Fleet(lab)
    await fleet.set_up()
    await fleet.rotate()
    canary = fleet.find_canary()
    async with lab.connect_agent(canary) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        await lab.report_mounted("app", canary, {"db": 2}, error="refused")
        await fleet.run_placement()
        assert (await agent.link.next(wire.Delta)).request_ids == ()


async def test_request_ids_are_sent_again_when_a_service_returns_to_a_node(
    lab: DispatchLab,
):
    """An update to a node carries the ids of the requests that the node has not seen applied. If a
    service leaves a node and returns, the status of its earlier task may still be stored. That
    status must not make the manager omit the ids for the new task.
    """
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
    (task,) = lab.view.tasks_of_node(node_id)
    lab.clock.advance(5.0)
    await lab.write(msgspec.structs.replace(task.record, created_at=lab.clock.now_s()))
    assert set(await fetch_request_ids(lab, node_id)) == {
        get_secret(lab).primary.request_id,
        get_service(lab, "red").request_id,
    }


async def test_number_of_request_ids_in_a_manifest_is_limited(lab: DispatchLab) -> None:
    node_id = await lab.join("n1")
    names = [f"s{number}" for number in range(135)]
    for name in names:
        await lab.create_secret(name, b"v")
    for number in range(3):
        await lab.create_service(f"red{number}", *names[number::3], uid=21_000 + number)
    await lab.run_rounds(lab.duty())
    desired = assignments_of(lab.view, node_id)
    plan = difference({}, desired)
    manifest = manifest_of(lab.view, node_id, (None, REVISION), desired, plan, {})
    assert len(manifest.request_ids) == len(set(manifest.request_ids)) == wire.REQUEST_IDS


async def fetch_request_ids(lab: DispatchLab, node_id: NodeId) -> tuple[str, ...]:
    """Connect an agent, and return the request ids that the manager sends with its list of
    services.

    The agent does not acknowledge that list.
    """
    async with lab.connect_agent(node_id) as agent:
        return (await agent.link.next(wire.Snapshot)).request_ids
