"""Each delivery is first recorded in a receipt, which only the receiving node can acknowledge."""

import asyncio

import pytest

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.rules import responses
from strongroom.cluster.dispatcher.receipts import CHANGES_PER_WRITE
from strongroom.cluster.manager.reporting.object_findings import failing_services
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.errors import PermissionDenied
from tests.harness.components.stores import StoreFixture
from tests.unit.dispatcher.deliveries import (
    PAIR,
    build_ack,
    get_assignments,
    get_task_status,
    place_and_issue,
    run_lagging_manager,
    wait_for_commit,
)
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine


async def test_delivery_receipt_is_pending_until_the_agent_acknowledges_it(lab: DispatchLab):
    node_id, service_id = await place_and_issue(lab, "db")
    receipt = lab.receipt(node_id, "db")
    assert receipt is not None
    assert receipt.acked_at is None
    assert receipt.dropped_at is None
    assert receipt.issued_by == "m1"
    lab.clock.advance(5)
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db")), {})
    receipt = lab.receipt(node_id, "db")
    assert receipt is not None
    assert receipt.acked_at == lab.clock.now_s()


async def test_every_version_sent_to_a_node_has_a_delivery_receipt(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    before = lab.view.revision
    await lab.receipts.ensure(node_id, get_assignments(lab, node_id).values())
    assert lab.view.revision > before
    assert not lab.receipts.missing(node_id, get_assignments(lab, node_id).values())


async def test_repeated_ack_keeps_the_original_mount_time(lab: DispatchLab) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db")), {})
    since = lab.clock.now_s()
    lab.clock.advance(60)
    await lab.receipts.acknowledge(
        node_id, build_ack(service_id, lab.key_of("db"), error="disk"), {}
    )
    assert [(m.version, m.since) for m in get_task_status(lab).mounted] == [(1, since)]
    assert get_task_status(lab).error == "disk"


async def test_full_tmpfs_warning_is_shown_until_the_agent_withdraws_it(lab: DispatchLab) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    for warning in ("no room", ""):
        result = wire.ServiceResult(service_id, (lab.key_of("db"),), "", 1, warning)
        await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, (result,)), {})
        (service,) = (stored.record for stored in lab.view.services.values())
        (task,) = responses.describe_tasks(lab.view, service)
        assert task["error"] == warning
        assert any(failing_services(lab.view, LOCAL_ROOT)) == bool(warning)


async def test_same_ack_again_writes_nothing(lab: DispatchLab) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db")), {})
    revision = await lab.store.barrier()
    lab.clock.advance(60)
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db")), {})
    assert await lab.store.barrier() == revision


async def test_redelivering_a_removed_file_reuses_its_delivery_receipt(
    lab: DispatchLab,
):
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, (), (service_id,)), {})
    receipt = lab.receipt(node_id, "db")
    assert receipt is not None
    assert receipt.dropped_at is not None
    assert lab.receipts.missing(node_id, get_assignments(lab, node_id).values())
    lab.clock.advance(60)
    await lab.receipts.ensure(node_id, get_assignments(lab, node_id).values())
    again = lab.receipt(node_id, "db")
    assert again is not None
    assert again.dropped_at is None
    assert again.issued_at == lab.clock.now_s()


async def test_secret_no_longer_counts_as_deleted_from_a_node_that_reports_having_it_again(
    lab: DispatchLab,
):
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, (), (service_id,)), {})
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db")), {})
    receipt = lab.receipt(node_id, "db")
    assert receipt is not None
    assert receipt.dropped_at is None
    assert [(m.secret_id, m.version) for m in get_task_status(lab).mounted] == [
        get_version_pair(lab, "db")
    ]


async def test_ack_of_a_new_version_records_the_old_version_as_removed_from_the_node(
    lab: DispatchLab,
):
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db")), {})
    await lab.rotate("db", b"second")
    await lab.receipts.ensure(node_id, get_assignments(lab, node_id).values())
    await lab.receipts.acknowledge(node_id, build_ack(service_id, lab.key_of("db", 2)), {})
    first, second = lab.receipt(node_id, "db", 1), lab.receipt(node_id, "db", 2)
    assert first is not None
    assert second is not None
    assert first.dropped_at is not None
    assert second.acked_at is not None
    assert second.dropped_at is None


async def test_agent_error_is_truncated_and_stored_with_the_pending_delivery(lab: DispatchLab):
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.receipts.acknowledge(node_id, build_ack(service_id, error="e" * 1_000), {})
    receipt = lab.receipt(node_id, "db")
    assert receipt is not None
    assert receipt.error == "e" * 200
    assert receipt.acked_at is None
    assert receipt.dropped_at is None
    assert get_task_status(lab).error == "e" * 200


# --- what an agent makes up ---------------------------------------------------------------------


async def test_ack_of_versions_that_were_never_sent_is_ignored(lab: DispatchLab) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.create_secret("other")
    made_up = (lab.key_of("db"), lab.key_of("db", 7), lab.key_of("other"))
    await lab.receipts.acknowledge(node_id, build_ack(service_id, *made_up), {})
    assert [(m.secret_id, m.version) for m in get_task_status(lab).mounted] == [
        get_version_pair(lab, "db")
    ]
    assert len(lab.view.receipts) == 1


async def drain_node(lab: DispatchLab) -> None:
    """Drain the node that runs the service `red`, so that all its tasks are removed."""
    await lab.nodes.update(lab.context(), "node-of-red", NodeChange(availability="drain"))
    await lab.run_rounds(lab.duty())


def get_version_pair(lab: DispatchLab, name: str) -> tuple[str, int]:
    key = lab.key_of(name)
    return key.secret_id, key.version


async def test_node_cannot_acknowledge_service_settings_that_do_not_exist_yet(lab: DispatchLab):
    """Each update of a service's settings gets the next number, and nodes report the number that
    they have applied. If the manager stored a huge number from a node, that node would count as up
    to date in every future rollout.
    """
    node_id, service_id = await place_and_issue(lab, "db")
    await lab.receipts.acknowledge(node_id, build_ack(service_id, spec_number=2**60), {})
    assert get_task_status(lab).spec_number == 1


async def test_agent_cannot_acknowledge_for_another_node(lab: DispatchLab) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    other = await lab.join("other")
    report = wire.Ack(
        PAIR, (wire.ServiceResult(service_id, (lab.key_of("db"),)),), (service_id, "made-up")
    )
    await lab.receipts.acknowledge(other, report, {})
    receipt = lab.receipt(node_id, "db")
    assert receipt is not None
    assert receipt.acked_at is None
    assert receipt.dropped_at is None
    assert len(lab.view.task_statuses) == 0


async def test_last_result_wins_if_an_ack_lists_a_service_twice(lab: DispatchLab) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    results = tuple(
        wire.ServiceResult(service_id, mounted) for mounted in ((), (lab.key_of("db"),))
    )
    async with asyncio.timeout(30):
        await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, results), {})
    assert len(get_task_status(lab).mounted) == 1


async def test_ack_of_many_versions_is_written_in_pieces(lab: DispatchLab) -> None:
    names = [f"secret-{number}" for number in range(CHANGES_PER_WRITE + 10)]
    node_id, service_id = await place_and_issue(lab, *names)
    await lab.receipts.acknowledge(
        node_id, build_ack(service_id, *(lab.key_of(name) for name in names)), {}
    )
    assert all(stored.record.acked_at is not None for stored in lab.view.receipts.values())
    assert len(get_task_status(lab).mounted) == len(names)


# --- two managers -------------------------------------------------------------------------------


@pytest.mark.threat("T-09")
@pytest.mark.parametrize("what", ["node", "service", "task"])
async def test_lagging_manager_cannot_deliver_a_secret_to_a_node_that_is_no_longer_entitled(
    lab: DispatchLab, stores: StoreFixture, what: str
) -> None:
    node_id = await lab.deploy_service("db")
    async with run_lagging_manager(lab, stores) as (behind, engine):
        before = get_assignments(behind, node_id)
        if what == "node":
            await lab.evict(node_id)
        elif what == "service":
            await lab.remove_service("red")
        else:
            await drain_node(lab)
        assert get_assignments(behind, node_id) == before, "its view shows nothing of it"
        issuing = asyncio.create_task(behind.receipts.ensure(node_id, before.values()))
        await asyncio.sleep(0.1)
        assert not issuing.done()
        engine.flowing.set()
        with pytest.raises(PermissionDenied):
            await issuing
    assert len(lab.view.receipts) == 0


async def test_slow_write_of_an_ack_does_not_undo_what_the_nodes_next_session_reported(
    lab: DispatchLab, stores: StoreFixture
) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    async with run_lagging_manager(lab, stores) as (behind, engine):
        async with lab.connect_agent(node_id) as agent:
            await agent.acknowledge(await agent.link.next(wire.Snapshot))
        outdated = build_ack(service_id, lab.key_of("db"), error="outdated")
        recording = asyncio.create_task(behind.receipts.acknowledge(node_id, outdated, {}))
        await asyncio.sleep(0)
        engine.flowing.set()
        is_recorded = await recording
    await lab.store.barrier()
    assert get_task_status(lab).error == ""
    assert not is_recorded


async def test_delivery_to_several_nodes_is_recorded_for_all_except_an_evicted_node(
    lab: DispatchLab,
) -> None:
    nodes = [await lab.join(f"node-{number}") for number in range(4)]
    await lab.create_secret("db", b"x")
    await lab.create_service("red", "db", is_global=True)
    await lab.run_rounds(lab.duty())
    found = [get_assignments(lab, node_id) for node_id in nodes]
    await lab.evict(nodes[0])
    before = lab.view.revision
    requests = (
        lab.receipts.ensure(node_id, assignments.values())
        for node_id, assignments in zip(nodes, found, strict=True)
    )
    refused, *issued_to = await asyncio.gather(*requests, return_exceptions=True)
    assert isinstance(refused, PermissionDenied)
    assert issued_to == [None] * 3
    assert lab.receipt(nodes[0], "db") is None
    written = [
        lab.view.receipts.get(receipt.id) for n in nodes[1:] if (receipt := lab.receipt(n, "db"))
    ]
    assert {stored.mod_revision for stored in written if stored} == {lab.view.revision}
    assert lab.view.revision > before


async def test_concurrent_eviction_does_not_block_delivery_receipts_of_other_nodes(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    nodes = [await lab.join(f"node-{number}") for number in range(3)]
    await lab.create_secret("db", b"x")
    await lab.create_service("red", "db", is_global=True)
    await lab.run_rounds(lab.duty())
    found = [get_assignments(lab, node_id) for node_id in nodes]
    before = await engine.barrier()
    engine.flowing.clear()
    evicting = asyncio.create_task(lab.evict(nodes[0]))
    await wait_for_commit(engine, after=before)
    requests = (
        lab.receipts.ensure(node_id, assignments.values())
        for node_id, assignments in zip(nodes, found, strict=True)
    )
    issuing = asyncio.gather(*requests, return_exceptions=True)
    await asyncio.sleep(0)
    engine.flowing.set()
    refused, *issued_to = await issuing
    await evicting
    assert isinstance(refused, PermissionDenied)
    assert issued_to == [None] * 2
    assert [lab.receipt(node_id, "db") is None for node_id in nodes] == [True, False, False]


async def test_acks_of_many_nodes_at_once_are_one_write(lab: DispatchLab) -> None:
    nodes = [await lab.join(f"node-{number}") for number in range(6)]
    await lab.create_secret("db", b"x")
    await lab.create_service("red", "db", is_global=True)
    await lab.run_rounds(lab.duty())
    for node_id in nodes:
        await lab.receipts.ensure(node_id, get_assignments(lab, node_id).values())
    (service_id,) = get_assignments(lab, nodes[0])
    message = build_ack(service_id, lab.key_of("db"))
    await asyncio.gather(*(lab.receipts.acknowledge(node_id, message, {}) for node_id in nodes))
    assert len({stored.mod_revision for stored in lab.view.task_statuses.values()}) == 1
    receipts = [lab.receipt(node_id, "db") for node_id in nodes]
    assert all(receipt is not None and receipt.acked_at for receipt in receipts)


async def test_two_sessions_of_a_node_may_ack_at_once(lab: DispatchLab) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    message = build_ack(service_id, lab.key_of("db"))
    gone = wire.Ack(PAIR, (), (service_id,))
    await asyncio.gather(
        lab.receipts.acknowledge(node_id, message, {}), lab.receipts.acknowledge(node_id, gone, {})
    )
    receipt = lab.receipt(node_id, "db")
    assert receipt is not None
    assert receipt.dropped_at is not None


async def test_secret_file_counts_as_deleted_if_one_ack_reports_it_as_both_present_and_deleted(
    lab: DispatchLab,
) -> None:
    node_id, service_id = await place_and_issue(lab, "db")
    result = wire.ServiceResult(service_id, (lab.key_of("db"),), "", 1)
    await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, (result,), (service_id,)), {})
    receipt = lab.receipt(node_id, "db")
    assert receipt is not None
    assert receipt.dropped_at is not None
