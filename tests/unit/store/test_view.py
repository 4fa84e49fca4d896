"""Tests the store's in-memory view: lookups, indexes, subscribers and integrity faults."""

from collections.abc import Callable

import msgspec
import pytest

from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId
from strongroom.cluster.store.records.deliveries import ReceiptRecord, RolloutKind, RolloutRecord
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NameRecord, name_id
from strongroom.cluster.store.records.services import (
    SecretReference,
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    task_id,
)
from strongroom.cluster.store.view import ALL_KINDS, Stored, View, ViewChange
from tests.harness.components.stores import build_node_record, build_secret_record


@pytest.fixture
def view() -> View:
    return View(str.encode)


def put_records(view: View, *records: Record) -> None:
    for record in records:
        view.put(Stored(record, 1, 1))


def build_service(
    service_id: str, *secret_ids: str, previous: tuple[str, ...] = ()
) -> ServiceRecord:
    def spec(ids: tuple[str, ...]) -> ServiceSpec:
        return ServiceSpec(
            references=tuple(
                SecretReference(SecretId(secret_id), secret_id, secret_id) for secret_id in ids
            )
        )

    return ServiceRecord(
        id=service_id,
        name=service_id,
        spec=spec(secret_ids),
        previous_spec=spec(previous) if previous else None,
        created_at=0.0,
        updated_at=0.0,
    )


def build_task(service_id: str, node_id: str) -> TaskRecord:
    return TaskRecord(
        id=task_id(ServiceId(service_id), NodeId(node_id)),
        service_id=ServiceId(service_id),
        node_id=NodeId(node_id),
        state=TaskState.RUNNING,
        created_at=0.0,
    )


def build_receipt(service_id: str, node_id: str) -> ReceiptRecord:
    return ReceiptRecord(
        id=f"s/1/{node_id}/{service_id}",
        secret_id=SecretId("s"),
        version=1,  # type: ignore[arg-type]  # a plain number
        node_id=NodeId(node_id),
        service_id=ServiceId(service_id),
        issued_at=0.0,
        issued_by="m1",  # type: ignore[arg-type]  # a plain id
    )


def list_ids(stored: tuple[Stored[Record], ...]) -> list[str]:
    return [row.record.id for row in stored]


def test_lookup_by_name_is_case_insensitive(view: View) -> None:
    put_records(
        view,
        build_secret_record("s1", 1),
        build_service("v1"),
        build_node_record("n1"),
        NameRecord(id=name_id(Kind.SECRET, "Db"), owner="s1"),
        NameRecord(id=name_id(Kind.SERVICE, "db"), owner="v1"),
        NameRecord(id=name_id(Kind.NODE, "DB"), owner="n1"),
    )
    found = [view.secret_by_name("dB"), view.service_by_name("DB"), view.node_by_name("db")]
    assert [row.record.id for row in found if row is not None] == ["s1", "v1", "n1"]
    assert view.secret_by_name("other") is None


def test_tasks_are_found_by_node_and_by_service(view: View) -> None:
    put_records(view, build_task("a", "n1"), build_task("a", "n2"), build_task("b", "n1"))
    assert list_ids(view.tasks_of_node(NodeId("n1"))) == ["a.n1", "b.n1"]
    assert list_ids(view.tasks_of_service(ServiceId("a"))) == ["a.n1", "a.n2"]
    view.drop(Kind.TASK, "a.n1")
    assert list_ids(view.tasks_of_node(NodeId("n1"))) == ["b.n1"]
    assert list_ids(view.tasks_of_service(ServiceId("a"))) == ["a.n2"]
    assert view.tasks_of_node(NodeId("n9")) == ()


def test_delivery_receipts_are_found_by_node_and_by_task(view: View) -> None:
    put_records(view, build_receipt("a", "n1"), build_receipt("b", "n1"), build_receipt("a", "n2"))
    assert list_ids(view.receipts_of_node(NodeId("n1"))) == ["s/1/n1/a", "s/1/n1/b"]
    assert list_ids(view.receipts_of_task(ServiceId("a"), NodeId("n2"))) == ["s/1/n2/a"]


def test_delivery_stays_in_the_node_history_after_the_node_deletes_the_secret_file(
    view: View,
):
    put_records(view, msgspec.structs.replace(build_receipt("a", "n1"), dropped_at=1.0))
    assert list_ids(view.receipts_of_node(NodeId("n1"))) == ["s/1/n1/a"]
    assert view.receipts_of_task(ServiceId("a"), NodeId("n1")) == ()


def test_delivery_is_pending_until_the_node_acknowledges_or_deletes_the_secret(view: View) -> None:
    waiting = [build_receipt(service_id, "n1") for service_id in ("a", "b", "c")]
    put_records(view, *waiting, build_receipt("a", "n2"))
    assert list_ids(view.receipts_waiting(NodeId("n1"))) == ["s/1/n1/a", "s/1/n1/b", "s/1/n1/c"]
    put_records(view, msgspec.structs.replace(waiting[0], acked_at=1.0))
    put_records(view, msgspec.structs.replace(waiting[1], dropped_at=1.0))
    assert list_ids(view.receipts_waiting(NodeId("n1"))) == ["s/1/n1/c"]


def test_lookup_of_services_by_secret_covers_current_and_previous_service_definitions(view: View):
    put_records(
        view,
        build_service("v1", "s1"),
        build_service("v2", "s2", previous=("s1",)),
        build_service("v3", "s2"),
    )
    assert list_ids(view.services_referring_to(SecretId("s1"))) == ["v1", "v2"]
    put_records(view, build_service("v2", "s2"))
    assert list_ids(view.services_referring_to(SecretId("s1"))) == ["v1"]


def test_iterating_over_a_table_yields_record_ids(view: View) -> None:
    put_records(view, build_node_record("n1"), build_node_record("n2"))
    assert list(view.nodes) == ["n1", "n2"]
    assert len(view.nodes) == 2
    assert "n1" in view.nodes
    assert list_ids(view.nodes.values()) == ["n1", "n2"]


def test_every_record_type_except_secret_values_has_an_in_memory_table(view: View) -> None:
    for kind in Kind:
        if kind is not Kind.SECRET_VALUE:
            assert view.table(kind).kind is kind
        view.check(kind)


def test_subscriber_gets_each_revision_once_until_it_unsubscribes(view: View) -> None:
    changes: list[ViewChange] = []
    leave = view.subscribe(changes.append)
    before, after = (
        build_node_record("n1"),
        msgspec.structs.replace(build_node_record("n1"), name="b"),
    )
    view.publish(5, view.put(Stored(before, 1, 5)))
    view.publish(6, view.put(Stored(after, 2, 6)))
    leave()
    leave()
    view.publish(7, ())
    assert [change.revision for change in changes] == [5, 6]
    assert changes[1].changed == ((Kind.NODE, "n1", before, after),)


def test_integrity_fault_in_one_record_type_blocks_reads_of_only_that_type(view: View) -> None:
    put_records(view, build_node_record("n1"), build_secret_record("s1", 1), build_task("a", "n1"))
    view.report_fault(Kind.NODE, "went back")
    reads: list[Callable[[], object]] = [
        lambda: view.nodes.get("n1"),
        lambda: view.nodes.get("other"),
        view.nodes.values,
        lambda: len(view.nodes),
        lambda: list(view.nodes),
        lambda: "n1" in view.nodes,
        lambda: view.check(Kind.NODE),
    ]
    for read in reads:
        with pytest.raises(IntegrityError, match="'node'"):
            read()
    assert view.secrets.get("s1") is not None
    assert len(view.tasks_of_node(NodeId("n1"))) == 1
    assert view.faults == ((Kind.NODE, "went back"),)


def test_store_wide_integrity_fault_blocks_reads_of_every_record_type(view: View) -> None:
    view.report_fault(ALL_KINDS, "went back")
    for kind in Kind:
        with pytest.raises(IntegrityError):
            view.check(kind)


def test_integrity_error_in_a_subscriber_does_not_block_other_subscribers(view: View) -> None:
    changes: list[ViewChange] = []
    view.subscribe(lambda _change: view.check(Kind.NODE))
    view.subscribe(changes.append)
    view.report_fault(Kind.NODE, "went back")
    view.publish(3, ())
    assert len(changes) == 1


def test_open_rollouts_are_listed_oldest_first_until_they_finish() -> None:
    view = View(str.encode)

    def put(name: str, started_at: float, finished_at: float | None = None) -> list[str]:
        record = RolloutRecord(
            id=name, what=RolloutKind.SERVICE, name=name, targets=(), started_at=started_at,
            started_by="admin", finished_at=finished_at,
        )  # fmt: skip
        view.put(Stored(record, 1, 1))
        return [stored.record.id for stored in view.open_rollouts()]

    put("b", 1.0)
    assert put("a", 2.0) == ["b", "a"]
    assert put("b", 1.0, 3.0) == ["a"]
