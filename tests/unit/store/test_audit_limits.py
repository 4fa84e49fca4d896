"""An audit entry's address and changes are stored only if the store's format and size allow it."""

from collections.abc import AsyncIterator
from hashlib import sha256
from pathlib import Path

import msgspec
import pytest

from strongroom.cluster.engine.interface import MAX_TRANSACTION_BYTES
from strongroom.cluster.protocol.errors import AuditChainBroken, TransactionTooLarge
from strongroom.cluster.store import audit_limits
from strongroom.cluster.store.audit_chain import ChainHead, read_chain
from strongroom.cluster.store.audit_limits import MAX_CHANGE_BYTES, cut_changes
from strongroom.cluster.store.batch import AUDIT_BYTES, prepare
from strongroom.cluster.store.records.audit import AuditChange, AuditEntry, audit_stream
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import open_sqlite_store

BARE = AuditEntry(at=0.0, caller="ada", action="secret.update", resource="secret/db", allowed=True)
GRAVE = tuple(
    AuditChange("secret/db", setting, "1", "2")
    for setting in ("hook", "version", "version 1", "role", "grant")
)


def describe(*changes: AuditChange) -> AuditEntry:
    return msgspec.structs.replace(BARE, address="192.0.2.1", changes=changes)


def build_padding(setting: str, count: int) -> list[AuditChange]:
    return [AuditChange("secret/db", setting, None, f"{number:0200}") for number in range(count)]


@pytest.fixture
async def store(tmp_path: Path, seed: int) -> AsyncIterator[SealedStore]:
    async with open_sqlite_store(tmp_path, seed) as stores:
        yield await stores.open("m1")


async def read_records(store: SealedStore) -> list:
    streams = sorted(store.view.audit_streams)
    assert audit_stream("m1", "b1", 0) in streams
    return [r for name in streams async for r in read_chain(store.engine, store.keyring, name)]


async def test_address_and_changes_are_stored(store) -> None:
    await store.commit(Write((), (describe(*GRAVE),)))
    (record,) = await read_records(store)
    assert record.entries == (describe(*GRAVE),)


@pytest.mark.parametrize("forged", [{"address": "192.0.2.2"}, {"changes": GRAVE[1:]}], ids=str)
async def test_chain_breaks_if_an_address_or_a_change_is_altered(store, forged) -> None:
    for _ in range(2):
        await store.commit(Write((), (describe(*GRAVE),)))
    first, second = await read_records(store)
    head = ChainHead(first.manager_id, first.boot, first.lane)
    assert head.after(first).after(second).digest == sha256(encode(second)).digest()
    entry = msgspec.structs.replace(first.entries[0], **forged)
    with pytest.raises(AuditChainBroken):
        head.after(msgspec.structs.replace(first, entries=(entry,))).after(second)


@pytest.mark.threat("T-225")
async def test_limit_holds_for_all_entries_of_a_write_and_each_says_what_it_lost(store) -> None:
    entries = (
        describe(*build_padding("overlap", 200)),
        describe(*build_padding("label", 400), *GRAVE),
    )
    await store.commit(Write((), entries))
    (record,) = await read_records(store)
    first, second = (entry.changes for entry in record.entries)
    assert first == (AuditChange("", "cut", None, "200"),)
    assert second[-6:] == (*GRAVE, AuditChange("", "cut", None, str(406 - len(second))))
    assert MAX_CHANGE_BYTES - 300 < len(msgspec.msgpack.encode(second[:-1])) <= MAX_CHANGE_BYTES + 3


@pytest.mark.control("T-225", without="cluster/store/audit_limits.py::cut_changes")
def test_labels_would_displace_a_hook_if_changes_were_cut_in_their_order(monkeypatch) -> None:
    entries = (describe(*build_padding("label", 10), *GRAVE),)
    assert GRAVE[0] in cut_changes(entries, 1_000)[0].changes
    monkeypatch.setattr(audit_limits, "_IMPORTANCE", {})
    assert GRAVE[0] not in cut_changes(entries, 1_000)[0].changes


def build_write(entry: AuditEntry, filler: int) -> Write:
    """Return a write of about 1.3 MB, and of `filler` more bytes in its audit entry."""
    nodes = (NodeRecord(id=f"n{n}", name="x" * 60_000, created_at=0.0) for n in range(21))
    return Write(tuple(map(Create, nodes)), (msgspec.structs.replace(entry, detail="x" * filler),))


@pytest.mark.threat("T-225")
async def test_largest_valid_write_is_committed_however_many_changes_it_has(store) -> None:
    def fits(filler: int) -> bool:
        return prepare(build_write(BARE, filler), store.keyring, store._history, 1, None).fits_alone

    low, high = 0, MAX_TRANSACTION_BYTES - AUDIT_BYTES
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (middle, high) if fits(middle) else (low, middle)
    described = describe(*GRAVE, *build_padding("label", 400))
    with pytest.raises(TransactionTooLarge):
        await store.commit(build_write(described, high))
    await store.commit(build_write(described, low))
    (record,) = await read_records(store)
    assert record.entries[0].changes == (AuditChange("", "cut", None, "405"),)
    assert record.entries[0].address == "192.0.2.1"
