"""The history of records, read from either engine."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, aclosing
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
from tests.harness.components.stores import StoreLab, initialised, node, secret, sqlite_lab, value
from tests.harness.servers.etcd_cluster import etcd_cluster

Told = list[tuple[str, str | None, str | None, str | None]]


@pytest.fixture(params=["sqlite", "etcd"])
async def lab(request: pytest.FixtureRequest, tmp_path: Path, seed: int) -> AsyncIterator[StoreLab]:
    async with AsyncExitStack() as stack:
        if request.param == "sqlite":
            yield await stack.enter_async_context(sqlite_lab(tmp_path, seed))
        else:
            (member,) = await stack.enter_async_context(etcd_cluster(tmp_path))
            lab = await initialised(member.engine, seed)
            yield lab
            await lab.close()


async def commit(store: SealedStore, action: str, *steps: Step) -> int:
    entry = AuditEntry(at=0.0, caller="ada", action=action, resource="r", allowed=True)
    return await store.commit(Write(steps, (entry,)))


async def life_of_a_node(store: SealedStore) -> list[int]:
    """Create, change and remove a node, and write other records; return the revisions."""
    revisions = [await commit(store, "create", Create(node("n1", name="old")))]
    stored = store.view.nodes.get("n1")
    assert stored is not None
    revisions.append(await commit(store, "change", Replace(stored, node("n1", name="new"))))
    await commit(store, "secret", Create(secret("s", 1)), Create(value("s", 1, b"v")))
    changed = store.view.nodes.get("n1")
    assert changed is not None
    revisions.append(await commit(store, "remove", Remove(changed)))
    return revisions


async def told(store: SealedStore, since: int | None) -> Told:
    """Return all changes of nodes up to now: id, names before and after, and the action."""
    up_to = await store.mark()
    past = RecordHistory(store, [Kind.NODE])
    await past.begin(since)
    found: Told = []
    async with aclosing(past.revisions()) as revisions:
        async for moment in revisions:
            assert moment.revision > past.since
            found += [
                (one.change.id, _name(one.change.before), _name(one.change.after),
                 one.entry.action if one.entry else None)
                for one in moment.changes
            ]  # fmt: skip
            if moment.revision >= up_to:
                return found
    raise AssertionError("the past ended before the present")


def _name(record: Record | None) -> str | None:
    return None if record is None else str(getattr(record, "name", None))


async def test_every_state_is_told_with_the_one_before_and_who(lab: StoreLab) -> None:
    store = await lab.open()
    since = store.view.revision
    revisions = await life_of_a_node(store)
    whole: Told = [
        ("n1", None, "old", "create"),
        ("n1", "old", "new", "change"),
        ("n1", "new", None, "remove"),
    ]
    assert await told(store, since) == whole
    for at, revision in enumerate(revisions):
        assert await told(store, revision) == whole[at + 1 :]
    # All that is kept, from a manager that has just started.
    assert await told(await lab.open("m2", "b2"), None) == whole


async def test_history_that_was_compacted_is_refused(lab: StoreLab) -> None:
    store = await lab.open()
    since = store.view.revision
    revisions = await life_of_a_node(store)
    await store.mark()
    await lab.engine.compact(revisions[1])
    with pytest.raises(HistoryGone, match="history starts at"):
        await told(store, since)
    assert await told(store, revisions[1]) == [("n1", "new", None, "remove")]
    assert ("n1", "new", None, "remove") in await told(store, None)


async def new_epoch(lab: StoreLab, store: SealedStore) -> None:
    """Rotate the store's key and destroy the old one, as the audit's duty does."""
    old = store.keyring.current
    await store.replace_keyring(store.keyring.with_new_epoch(lab.entropy))
    async for _ in reseal(store):
        pass
    for stream in store.view.audit_streams:
        page = await lab.engine.list_page(store.keyring.stream_prefix(stream))
        links = [entry.key for entry in page.entries if peek(entry.value).epoch == old]
        await lab.write_raw(*map(Delete, links))
    await drop_epoch(store, old)


async def test_history_begins_where_the_keys_that_are_left_open_it(lab: StoreLab) -> None:
    """After each rotation everything since the last reseal can be read, and what is lost is
    told."""
    store = await lab.open()
    since = store.view.revision
    for number in (1, 2):
        await commit(store, "create", Create(node(f"lost{number}")))
        await new_epoch(lab, store)
        await commit(store, "create", Create(node(f"kept{number}")))
    past = RecordHistory(store, [Kind.NODE])
    await past.begin(None)
    assert past.cut
    assert [one[0] for one in await told(store, None)] == ["kept2"]
    with pytest.raises(HistoryGone, match=f"history starts at revision .*{past.since};"):
        await told(store, since)
    assert await told(store, past.since) == await told(store, None)


async def test_history_without_a_loss_is_whole(lab: StoreLab) -> None:
    store = await lab.open()
    past = RecordHistory(store, [Kind.NODE])
    await past.begin(None)
    assert not past.cut


async def test_a_record_that_is_only_sealed_anew_has_not_changed(lab: StoreLab) -> None:
    store = await lab.open()
    await commit(store, "create", Create(node("n1", name="old")))
    since = store.view.revision
    stored = store.view.nodes.get("n1")
    assert stored is not None
    await commit(store, "same", Replace(stored, stored.record))
    assert await told(store, since) == []


async def test_values_have_no_past(lab: StoreLab) -> None:
    with pytest.raises(InvariantViolation):
        RecordHistory(await lab.open(), [Kind.SECRET_VALUE])
