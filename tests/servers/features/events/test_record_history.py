"""Reading past changes of records, on SQLite and on etcd."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import Delete
from strongroom.cluster.features.events.record_history import RecordHistory
from strongroom.cluster.protocol.errors import HistoryGone, InvariantViolation
from strongroom.cluster.seal.envelope import peek
from strongroom.cluster.store.key_epochs import drop_epoch, reseal
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Remove, Replace, Step, Write
from tests.harness.components.stores import (
    StoreFixture,
    build_node_record,
    build_secret_record,
    build_value_record,
    initialise_store,
    open_sqlite_store,
)
from tests.harness.servers.etcd_cluster import etcd_cluster

NodeChanges = list[tuple[str, str | None, str | None, str | None]]


@pytest.fixture(params=["sqlite", "etcd"])
async def lab(
    request: pytest.FixtureRequest, tmp_path: Path, seed: int
) -> AsyncIterator[StoreFixture]:
    async with AsyncExitStack() as stack:
        if request.param == "sqlite":
            yield await stack.enter_async_context(open_sqlite_store(tmp_path, seed))
        else:
            (member,) = await stack.enter_async_context(etcd_cluster(tmp_path))
            lab = await initialise_store(member.engine, seed)
            yield lab
            await lab.close()


async def commit(store: SealedStore, action: str, *steps: Step) -> int:
    entry = AuditEntry(at=0.0, caller="ada", action=action, resource="r", allowed=True)
    return await store.commit(Write(steps, (entry,)))


async def write_node_history(store: SealedStore) -> list[int]:
    """Create, rename and remove a node record, and return the store revisions of these three
    writes. An unrelated secret is written in between.
    """
    revisions = [await commit(store, "create", Create(build_node_record("n1", name="old")))]
    stored = store.view.nodes.get("n1")
    assert stored is not None
    revisions.append(
        await commit(store, "change", Replace(stored, build_node_record("n1", name="new")))
    )
    await commit(
        store,
        "secret",
        Create(build_secret_record("s", 1)),
        Create(build_value_record("s", 1, b"v")),
    )
    changed = store.view.nodes.get("n1")
    assert changed is not None
    revisions.append(await commit(store, "remove", Remove(changed)))
    return revisions


async def list_node_changes(store: SealedStore, since: int | None) -> NodeChanges:
    """Return each change of a node record since the revision `since`.

    A change is given as the node's id, its old name, its new name, and the action.
    """
    up_to = await store.mark()
    past = RecordHistory(store, [Kind.NODE])
    await past.begin(since)
    found: NodeChanges = []
    async with aclosing(past.revisions()) as revisions:
        async for moment in revisions:
            assert moment.revision > past.since
            found += [
                (item.change.id, _name(item.change.before), _name(item.change.after),
                 item.entry.action if item.entry else None)
                for item in moment.changes
            ]  # fmt: skip
            if moment.revision >= up_to:
                return found
    raise AssertionError("the past ended before the present")


def _name(record: Record | None) -> str | None:
    return None if record is None else str(getattr(record, "name", None))


async def test_history_lists_each_change_with_previous_state_and_action(lab: StoreFixture) -> None:
    store = await lab.open()
    since = store.view.revision
    revisions = await write_node_history(store)
    whole: NodeChanges = [
        ("n1", None, "old", "create"),
        ("n1", "old", "new", "change"),
        ("n1", "new", None, "remove"),
    ]
    assert await list_node_changes(store, since) == whole
    for at, revision in enumerate(revisions):
        assert await list_node_changes(store, revision) == whole[at + 1 :]
    # A manager that has just started also reads the whole retained history.
    assert await list_node_changes(await lab.open("m2", "b2"), None) == whole


async def test_request_for_history_that_was_compacted_is_refused(lab: StoreFixture) -> None:
    store = await lab.open()
    since = store.view.revision
    revisions = await write_node_history(store)
    await store.mark()
    await lab.engine.compact(revisions[1])
    with pytest.raises(HistoryGone, match="history starts at"):
        await list_node_changes(store, since)
    assert await list_node_changes(store, revisions[1]) == [("n1", "new", None, "remove")]
    assert ("n1", "new", None, "remove") in await list_node_changes(store, None)


async def rotate_store_key(lab: StoreFixture, store: SealedStore) -> None:
    """Re-encrypt the store with a new key and destroy the old key, as a manager does in the
    background. Audit records that were encrypted with the old key are deleted.
    """
    old = store.keyring.current
    await store.replace_keyring(store.keyring.with_new_epoch(lab.entropy))
    async for _ in reseal(store):
        pass
    for stream in store.view.audit_streams:
        page = await lab.engine.list_page(store.keyring.stream_prefix(stream))
        links = [entry.key for entry in page.entries if peek(entry.value).epoch == old]
        await lab.write_raw(*map(Delete, links))
    await drop_epoch(store, old)


async def test_history_omits_changes_encrypted_with_a_key_that_was_destroyed(lab: StoreFixture):
    store = await lab.open()
    since = store.view.revision
    for number in (1, 2):
        await commit(store, "create", Create(build_node_record(f"lost{number}")))
        await rotate_store_key(lab, store)
        await commit(store, "create", Create(build_node_record(f"kept{number}")))
    past = RecordHistory(store, [Kind.NODE])
    await past.begin(None)
    assert past.cut
    assert [change[0] for change in await list_node_changes(store, None)] == ["kept2"]
    with pytest.raises(HistoryGone, match=f"history starts at revision .*{past.since};"):
        await list_node_changes(store, since)
    assert await list_node_changes(store, past.since) == await list_node_changes(store, None)


async def test_history_begins_anew_when_old_keys_are_left_only_to_the_audit_log(lab: StoreFixture):
    """That is the keyring after the removal of an unlock key."""
    store = await lab.open()
    await commit(store, "create", Create(build_node_record("before")))
    await store.replace_keyring(store.keyring.with_new_epoch(lab.entropy))
    async for _ in reseal(store):
        pass
    await store.replace_keyring(replace(store.keyring, audit_only_below=store.keyring.current))
    await commit(store, "create", Create(build_node_record("after")))
    assert [change[0] for change in await list_node_changes(store, None)] == ["after"]


async def test_history_of_new_store_is_not_marked_truncated(lab: StoreFixture) -> None:
    store = await lab.open()
    past = RecordHistory(store, [Kind.NODE])
    await past.begin(None)
    assert not past.cut


async def test_rewriting_identical_record_is_not_listed_as_change(lab: StoreFixture) -> None:
    store = await lab.open()
    await commit(store, "create", Create(build_node_record("n1", name="old")))
    since = store.view.revision
    stored = store.view.nodes.get("n1")
    assert stored is not None
    await commit(store, "same", Replace(stored, stored.record))
    assert await list_node_changes(store, since) == []


async def test_history_of_secret_values_cannot_be_requested(lab: StoreFixture) -> None:
    with pytest.raises(InvariantViolation):
        RecordHistory(await lab.open(), [Kind.SECRET_VALUE])
