"""Tests how refused requests are merged, rate-limited and written to the audit log."""

import asyncio
import dataclasses
from datetime import timedelta
from unittest import mock

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.refusals import (
    ENTRIES_PER_MINUTE,
    OBJECTS_PER_ENTRY,
    OBJECTS_PER_MINUTE,
    SUMMARY_ACTION,
    TABLE_SIZE,
    Refusals,
)
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.records.audit import AuditEntry, audit_stream
from tests.harness.components.audit_chains import verify_chain
from tests.harness.fakes.clock import ManualClock
from tests.unit.control.lab import AUDITOR, DEPLOYER, ControlLab


def build_refusal(caller: str, resource: str = "secret/x") -> AuditEntry:
    return AuditEntry(at=0.0, caller=caller, action="secret.list", resource=resource, allowed=False)


def test_similar_refusals_are_merged_into_one_entry_with_a_count(clock: ManualClock) -> None:
    refusals = Refusals(clock)
    for number in range(5):
        refusals.note(build_refusal("a", f"secret/{number}"))
    refusals.note(build_refusal("b"))
    refusals.note(build_refusal("a", "node/1"))
    assert [(entry.caller, entry.count) for entry in refusals.take()] == [
        ("a", 5),
        ("b", 1),
        ("a", 1),
    ]
    assert refusals.take() == ()


@pytest.mark.threat("T-14")
def test_flood_of_refused_requests_is_counted_in_a_bounded_number_of_audit_entries(
    clock: ManualClock,
):
    refusals = Refusals(clock)
    flood = TABLE_SIZE * 4
    for number in range(flood):
        refusals.note(build_refusal(f"anonymous@{number}"))
    taken = refusals.take()
    assert len(taken) == ENTRIES_PER_MINUTE + 1
    assert taken[-1].action == SUMMARY_ACTION
    assert sum(entry.count for entry in taken) == flood


@pytest.mark.threat("T-14")
def test_refusal_entries_are_limited_per_minute(clock: ManualClock) -> None:
    refusals = Refusals(clock)
    written = 0
    for _window in range(6):
        for number in range(ENTRIES_PER_MINUTE):
            refusals.note(build_refusal(f"c{number}"))
        written += sum(entry.action != SUMMARY_ACTION for entry in refusals.take())
    assert written == ENTRIES_PER_MINUTE
    clock.advance(timedelta(minutes=1))
    refusals.note(build_refusal("a"))
    assert [entry.caller for entry in refusals.take()] == ["a"]


@pytest.mark.threat("T-14")
async def test_denied_requests_reach_the_audit(lab: ControlLab) -> None:
    for _ in range(3):
        with pytest.raises(PermissionDenied):
            await lab.nodes.remove(lab.context(AUDITOR), "n1")
    await lab.refusals.flush(lab.store)
    denied = [entry for entry in await read_audit(lab) if not entry.allowed]
    assert [(entry.caller, entry.action, entry.resource, entry.count) for entry in denied] == [
        (AUDITOR.name, "node.remove", "node/n1", 3)
    ]


async def test_stopping_manager_writes_pending_refusals_to_the_audit(lab: ControlLab) -> None:
    running = asyncio.create_task(lab.refusals.run(lab.store))
    await asyncio.sleep(0)
    with pytest.raises(PermissionDenied):
        await lab.nodes.remove(lab.context(AUDITOR), "n1")
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert [entry.count for entry in await read_audit(lab) if not entry.allowed] == [1]


async def test_denied_request_is_audited_even_if_the_first_attempt_to_log_it_is_cancelled(
    lab: ControlLab,
):
    with pytest.raises(PermissionDenied):
        await lab.nodes.remove(lab.context(AUDITOR), "n1")
    flushing = asyncio.create_task(lab.refusals.flush(lab.store))
    await asyncio.sleep(0)
    flushing.cancel()
    with pytest.raises(asyncio.CancelledError):
        await flushing
    await lab.refusals.flush(lab.store)
    assert [entry for entry in await read_audit(lab) if not entry.allowed]


async def test_creating_a_secret_stores_one_audit_entry(lab: ControlLab) -> None:
    await lab.create_secret("db")
    (entry,) = await read_audit(lab)
    assert entry.action == "secret.create"
    assert entry.resource == "secret/db"
    assert entry.allowed is True
    assert len(entry.writes) == 4


async def read_audit(lab: ControlLab) -> list[AuditEntry]:
    entries: list[AuditEntry] = []
    for lane in range(4):
        stream = audit_stream("m1", "b1", lane)  # type: ignore[arg-type]  # a plain id
        links = [link async for link in read_chain(lab.store.engine, lab.store.keyring, stream)]
        verify_chain(links)
        entries += [entry for link in links for entry in link.entries]
    return entries


@pytest.mark.threat("T-226")
@pytest.mark.control("T-226", without="cluster/control/refusals.py::Refusals")
def test_merged_refusals_have_an_address_only_if_all_came_from_it(clock: ManualClock) -> None:
    def merge(*addresses: str) -> tuple[int, str]:
        refusals = Refusals(clock)
        for address in addresses:
            refusals.note(replace(build_refusal("a"), address=address))
        (entry,) = refusals.take()
        return entry.count, entry.address

    own, other = "192.0.2.1", "192.0.2.2"
    assert merge(own, own) == (2, own)
    assert merge(other, own, other) == (3, "")

    # The control: a merge that only counts would blame the first address for all.
    def replace_all_but_address(entry: AuditEntry, **fields: object) -> AuditEntry:
        fields.pop("address", None)
        return replace(entry, **fields)

    with mock.patch("msgspec.structs.replace", replace_all_but_address):
        assert merge(other, own, own) == (3, other)


async def test_refused_change_is_logged_with_its_address_but_without_changes(lab: ControlLab):
    await lab.create_secret("db")
    auditor = dataclasses.replace(AUDITOR, address="192.0.2.1")
    with pytest.raises(PermissionDenied):
        await lab.secrets.remove(lab.context(auditor), "db")
    (entry,) = lab.refusals.take()
    assert (entry.address, entry.changes) == ("192.0.2.1", ())


async def try_to_remove(lab: ControlLab, name: str) -> str:
    with pytest.raises(PermissionDenied) as refused:
        await lab.secrets.remove(lab.context(DEPLOYER), name)
    return refused.value.message


@pytest.mark.threat("T-14")
async def test_made_up_names_cannot_push_an_existing_object_out_of_a_merged_refusal(lab):
    for name in ("a", "b"):
        await lab.create_secret(name)
    made_up = [f"none-{number}" for number in range(OBJECTS_PER_ENTRY)]
    for name in (*made_up, "a", "A", "b", "a"):
        await try_to_remove(lab, name)
    (entry,) = lab.refusals.take()
    assert entry.count == OBJECTS_PER_ENTRY + 4
    assert entry.objects == ("secret/a", "secret/b")


async def test_refused_caller_gets_one_message_and_one_revision_whether_the_object_exists(lab):
    await lab.create_secret("db")
    await lab.refusals.flush(lab.store)
    outcomes = set()
    for name in ("db", "none"):
        before, message = lab.view.revision, await try_to_remove(lab, name)
        await lab.refusals.flush(lab.store)
        outcomes.add((message, lab.view.revision - before))
    assert len(outcomes) == 1


async def test_refusal_lists_a_node_by_name_even_if_its_record_is_damaged(lab: ControlLab):
    node_id = await lab.join("n1")
    lab.view.nodes.poison("a test")
    lab.view.names.poison("a test")
    for name in (node_id, "N1", "n2"):
        with pytest.raises(PermissionDenied):
            lab.requests.check(DEPLOYER, Action.NODE_REMOVE, Resource("node", name))
    (entry,) = lab.refusals.take()
    assert entry.objects == ("node/n1",)


@pytest.mark.threat("T-14")
def test_lists_of_refused_objects_are_limited_and_say_when_they_are_cut(clock: ManualClock):
    refusals, names = Refusals(clock), [f"secret/{n}" for n in range(2 * OBJECTS_PER_ENTRY)]

    def take_flood(callers: int) -> tuple[AuditEntry, ...]:
        for caller in range(callers):
            for name in names:
                refusals.note(build_refusal(f"c{caller}").with_subjects(existing=[name]))
        return refusals.take()

    entries = (*take_flood(10), *take_flood(10))
    assert {(e.objects[0], e.objects[-1]) for e in entries} == {("secret/0", "secret/*")}
    assert sum(len(entry.objects) for entry in entries) <= OBJECTS_PER_MINUTE + 2 * len(entries)
    clock.advance(timedelta(minutes=1))
    (entry,) = take_flood(1)
    assert entry.objects == (*names[:OBJECTS_PER_ENTRY], "secret/*")
