"""Tests creating, verifying and reading the hash-chained records of the audit log."""

from dataclasses import replace
from hashlib import sha256

import msgspec
import pytest

from strongroom.cluster.engine.interface import Delete
from strongroom.cluster.protocol.errors import AuditChainBroken
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.audit_chain import ChainHead, read_chain, writes_of
from strongroom.cluster.store.records.audit import AuditEntry, AuditRecord
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.audit_chains import verify_chain
from tests.harness.components.stores import StoreFixture, build_node_record

START = ChainHead(ManagerId("m1"), "b1", 0)


def build_entry(resource: str, *writes: tuple[bytes, int]) -> AuditEntry:
    return AuditEntry(
        at=0.0, caller="c", action="a", resource=resource, allowed=True, writes=writes
    )


def build_chain(length: int) -> list[AuditRecord]:
    head, records = START, []
    for number in range(length):
        record = head.build_next_record((build_entry(str(number)),), ())
        records.append(record)
        head = head.after(record)
    return records


def test_intact_audit_chain_verifies() -> None:
    records = build_chain(5)
    verify_chain(records)
    assert records[1].previous == sha256(encode(records[0])).digest()


def test_audit_log_with_pruned_records_verifies_only_with_the_hash_of_the_pruned_part() -> None:
    records = build_chain(5)
    head = START.after(records[0]).after(records[1])
    verify_chain(records[2:], checkpoint=head)
    with pytest.raises(AuditChainBroken):
        verify_chain(records[2:])
    with pytest.raises(AuditChainBroken):
        verify_chain(records[2:], checkpoint=replace(head, digest=bytes(32)))


@pytest.mark.parametrize(
    "places",
    [[0, 1, 3, 4], [0, 1, 3, 2, 4], [0, 1, 2, 2, 3, 4], [1, 2, 3, 4]],
    ids=["gap", "order", "twice", "start"],
)
def test_chain_with_missing_reordered_or_repeated_records_does_not_verify(
    places: list[int],
) -> None:
    records = build_chain(5)
    with pytest.raises(AuditChainBroken):
        verify_chain([records[place] for place in places])


@pytest.mark.parametrize(
    "changed",
    [{"entries": (build_entry("forged"),)}, {"lane": 1}, {"boot": "b2"}, {"previous": b""}],
)
def test_chain_with_a_modified_record_does_not_verify(changed: dict[str, object]) -> None:
    records = build_chain(5)
    records[2] = msgspec.structs.replace(records[2], **changed)
    with pytest.raises(AuditChainBroken):
        verify_chain(records)


def test_audit_records_of_an_older_format_keep_their_encoding() -> None:
    # A field added later has a default, which is left out: an old link encodes as it did when it
    # was written.
    old = {"manager_id": "m1", "boot": "b1", "lane": 0, "sequence": 1, "previous": bytes(32)}
    plaintext = msgspec.msgpack.encode({**old, "entries": ()})
    assert encode(msgspec.msgpack.decode(plaintext, type=AuditRecord)) == plaintext


def test_audit_record_lists_the_key_and_generation_number_of_each_written_record() -> None:
    record = START.build_next_record((build_entry("x", (b"a", 1), (b"b", 2)),), ((b"c", 4),))
    assert sorted(writes_of(record)) == [(b"a", 1), (b"b", 2), (b"c", 4)]


async def read_audit_records(
    lab: StoreFixture, store: SealedStore, stream: str
) -> list[AuditRecord]:
    return [link async for link in read_chain(lab.engine, store.keyring, stream)]


async def commit_audited_writes(store: SealedStore, count: int) -> str:
    """Commit `count` audited writes, and return the id of one of the audit log's hash chains."""
    for number in range(count):
        await store.commit(
            Write((Create(build_node_record(f"n{number}")),), audit=(build_entry(f"n{number}"),))
        )
    await store.barrier()
    return next(iter(store.view.audit_streams))


async def test_all_committed_audit_records_are_read_back_and_verify(
    lab: StoreFixture, store: SealedStore
) -> None:
    await commit_audited_writes(store, 30)
    records = []
    for stream in store.view.audit_streams:
        chain_records = await read_audit_records(lab, store, stream)
        verify_chain(chain_records)
        records += chain_records
    assert len(records) == 30


async def test_deleting_an_audit_record_from_storage_breaks_the_hash_chain(
    lab: StoreFixture, store: SealedStore
) -> None:
    stream = await commit_audited_writes(store, 30)
    assert len(await read_audit_records(lab, store, stream)) > 3
    await lab.write_raw(Delete(store.keyring.stream_key(stream, 2)))
    with pytest.raises(AuditChainBroken):
        verify_chain(await read_audit_records(lab, store, stream))


async def test_moved_or_damaged_audit_record_cannot_be_read(
    lab: StoreFixture, store: SealedStore
) -> None:
    stream = await commit_audited_writes(store, 30)
    second, third = (store.keyring.stream_key(stream, number) for number in (2, 3))
    sealed = (await lab.entry(third)).value
    await lab.put_raw(second, sealed)
    with pytest.raises(AuditChainBroken):
        await read_audit_records(lab, store, stream)
    await lab.put_raw(second, bytes([*sealed[:-1], sealed[-1] ^ 1]))
    with pytest.raises(AuditChainBroken):
        await read_audit_records(lab, store, stream)
