"""Shows that each attack on the store succeeds only if the matching protection is disabled."""

from pathlib import Path

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from strongroom.cluster.control.refusals import ENTRIES_PER_MINUTE, Refusals
from strongroom.cluster.engine.interface import Put
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol.errors import IntegrityError, OpenFailed
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal import aead, envelope
from strongroom.cluster.seal.keyring import Keyring, RecordKeys
from strongroom.cluster.store.history import History
from strongroom.cluster.store.migration import StoreCopy, engine_source, keyring_for_copy
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Replace, Write
from strongroom.cluster.store.view import Stored
from tests.harness.components.stores import StoreFixture
from tests.harness.fakes.clock import ManualClock

CANARY = "canary-7f3a"


def build_node(name: str, **fields: object) -> NodeRecord:
    return NodeRecord(id="n1", name=name, created_at=0.0, **fields)  # type: ignore[arg-type]  # fields of a record


def get_node(store: SealedStore) -> Stored[NodeRecord]:
    found = store.view.nodes.get("n1")
    assert found is not None
    return found


def any_file_contains(directory: Path, needle: str) -> bool:
    return any(
        needle.encode() in path.read_bytes() for path in directory.rglob("*") if path.is_file()
    )


@pytest.mark.control("T-01", without="cluster/seal/envelope.py::seal_record")
async def test_node_name_is_encrypted_on_disk(
    stores: StoreFixture, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = await stores.open("m1")
    await store.commit(Write((Create(build_node(CANARY)),)))
    assert not any_file_contains(tmp_path, CANARY)

    def in_clear(
        _keys: RecordKeys,
        _key: SecretBytes,
        _info: bytes,
        plaintext: bytes,
        _associated: bytes,
        _entropy: Entropy,
    ) -> bytes:
        return bytes(aead.SALTED_OVERHEAD) + plaintext

    monkeypatch.setattr(RecordKeys, "seal", in_clear)
    await store.commit(Write((Create(NodeRecord(id="n2", name=CANARY, created_at=0.0)),)))
    assert any_file_contains(tmp_path, CANARY)


def decrypt_ignoring_tag(
    _keys: RecordKeys, key: SecretBytes, _epoch: int, info: bytes, sealed: bytes, _associated: bytes
) -> bytes:
    """Decrypt AES-GCM (NIST SP 800-38D) without verifying the authentication tag."""
    salt, nonce = sealed[: aead.SALT_SIZE], sealed[aead.SALT_SIZE :][: aead.NONCE_SIZE]
    cipher = algorithms.AES(aead.derive(key, salt, info).reveal())
    decryptor = Cipher(cipher, modes.CTR(nonce + (2).to_bytes(4))).decryptor()
    return decryptor.update(sealed[aead.SALT_SIZE + aead.NONCE_SIZE : -aead.TAG_SIZE])


@pytest.mark.control("T-02", without="cluster/seal/envelope.py::open_record")
async def test_changed_byte_in_stored_record_is_detected(
    stores: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the manager did not verify each encrypted record's authentication tag, an attacker who can
    write to the store could alter a record by flipping bits, for example to rename a node.
    """
    store = await stores.open("m1")
    record = build_node("mary")
    await store.commit(Write((Create(record),)))
    key = stores.key(Kind.NODE, "n1")
    sealed = bytearray((await stores.entry(key)).value)
    overhead = len(sealed) - aead.TAG_SIZE - len(aead.pad(encode(record)))
    sealed[overhead + aead.pad(encode(record)).index(b"mary")] ^= ord("m") ^ ord("g")
    await stores.put_raw(key, bytes(sealed))
    with pytest.raises(IntegrityError):
        get_node(await stores.open("late"))
    monkeypatch.setattr(RecordKeys, "open", decrypt_ignoring_tag)
    assert get_node(await stores.open("later")).record.name == "gary"


@pytest.mark.control("T-03", without="cluster/seal/envelope.py::open_record")
def test_encrypted_record_moved_to_another_storage_key_cannot_be_decrypted(
    stores: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:

    def exchanged() -> bytes:
        sealed = envelope.seal_record(
            stores.keyring, kind="node", engine_key=b"one", generation=1, plaintext=b"mine",
            entropy=stores.entropy,
        )  # fmt: skip
        return envelope.open_record(
            stores.keyring, kind="node", engine_key=b"two", sealed=sealed
        ).plaintext

    with pytest.raises(OpenFailed):
        exchanged()
    monkeypatch.setattr(envelope, "_build_associated_data", lambda *_: b"")
    assert exchanged() == b"mine"


async def replay_evicted_node(stores: StoreFixture, boot: str) -> SealedStore:
    """Evict a node, then try to undo that by writing its earlier encrypted record back to storage.

    Return the manager's store, once it has processed the replayed record.
    """
    store = await stores.open("m1", boot)
    if store.view.nodes.get("n1") is None:
        await store.commit(Write((Create(build_node("thief")),)))
    before = (await stores.entry(stores.key(Kind.NODE, "n1"))).value
    await store.commit(Write((Replace(get_node(store), build_node("thief", revoked_at=1.0)),)))
    revision = await stores.put_raw(stores.key(Kind.NODE, "n1"), before)
    await store.view.wait_for(revision, 30.0)
    return store


@pytest.mark.control("T-04", without="cluster/store/history.py::History")
async def test_replaying_an_old_store_record_cannot_undo_a_node_eviction(
    stores: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with pytest.raises(IntegrityError):
        get_node(await replay_evicted_node(stores, "b1"))
    admit = History.admit

    def accept_any_state(self: History, *state: object, **how: object) -> None:
        admit(self, *state, **how)  # type: ignore[arg-type]  # as it came

    monkeypatch.setattr(History, "admit", accept_any_state)
    assert get_node(await replay_evicted_node(stores, "b2")).record.revoked_at is None


@pytest.mark.control("T-14", without="cluster/control/refusals.py::Refusals")
def test_audit_entries_for_refused_requests_are_rate_limited(
    clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:

    def entries() -> int:
        refusals = Refusals(clock)
        for number in range(4 * ENTRIES_PER_MINUTE):
            refusals.note(
                AuditEntry(
                    at=0.0, caller=f"c{number}", action="secret.list", resource="", allowed=False
                )
            )
        return len(refusals.take())

    assert entries() == ENTRIES_PER_MINUTE + 1
    monkeypatch.setattr(Refusals, "_allowance", lambda _self: 10**9)
    assert entries() == 4 * ENTRIES_PER_MINUTE


async def replay_after_migration(
    stores: StoreFixture, before: bytes, directory: Path, fresh: Keyring
) -> NodeRecord:
    """Migrate the store, write an old encrypted node record into it, and try to read that record.

    `before` is the old record, and `fresh` has the encryption keys of the migrated store.
    """
    directory.mkdir()
    target = await SqliteEngine.open(directory / "store.db", ManualClock())
    source = engine_source(stores.engine, stores.keyring)
    copy = StoreCopy(source, target, stores.keyring, fresh, stores.entropy)
    assert [done async for done in copy.run(stores.root_key)]
    key = stores.key(Kind.NODE, "n1")
    await target.transact(stores.entropy.token(16), (), [Put(key, before)])
    store = await stores.open("m1", keyring=fresh, engine=target, boot=directory.name)
    try:
        return get_node(store).record
    finally:
        await store.close()
        await target.close()


@pytest.mark.control("T-51", without="cluster/store/migration.py::keyring_for_copy")
async def test_record_from_before_store_migration_cannot_be_decrypted_in_new_store(
    stores: StoreFixture, tmp_path: Path
) -> None:
    """If the new store kept the old encryption keys, an attacker could write a node's old record
    into it, and so undo the node's eviction.
    """
    store = await stores.open("m1")
    await store.commit(Write((Create(build_node("thief")),)))
    before = (await stores.entry(stores.key(Kind.NODE, "n1"))).value
    await store.commit(Write((Replace(get_node(store), build_node("thief", revoked_at=1.0)),)))
    await store.close()
    fresh = keyring_for_copy(stores.keyring, stores.entropy)
    with pytest.raises(IntegrityError):
        await replay_after_migration(stores, before, tmp_path / "fresh", fresh)
    same = stores.keyring
    found = await replay_after_migration(stores, before, tmp_path / "same", same)
    assert found.revoked_at is None
