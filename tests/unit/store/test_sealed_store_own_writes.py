"""While a write is pending, its manager caches the plaintext, to avoid decrypting it again."""

import asyncio

import pytest

from strongroom.cluster.protocol.errors import AlreadyExists
from strongroom.cluster.seal import aead
from strongroom.cluster.seal.keyring import new_keyring
from strongroom.cluster.store.batch import OwnWrites, Pending, PlainPut
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import StoreFixture, build_node_record, build_secret_record
from tests.harness.fakes.entropy import SeededEntropy

ENTROPY = SeededEntropy(1)
KEYRING = new_keyring(ENTROPY)


def build_pending(*keys: bytes, plaintext: bytes = b"content") -> Pending:
    return Pending(
        done=asyncio.get_running_loop().create_future(),
        compares=(),
        guards=(),
        creates=frozenset(keys),
        puts=tuple(PlainPut("node", key, 1, plaintext + key) for key in keys),
        ready=(),
        audit=(),
        writes=(),
        audit_bytes=0,
    )


def seal_put(write: Pending, place: int) -> bytes:
    write.seal_operations(KEYRING, ENTROPY)
    found = write.get_ciphertext(place)
    assert found is not None
    return found


async def test_plaintext_cache_hits_only_if_storage_key_and_ciphertext_both_match() -> None:
    own, write = OwnWrites(), build_pending(b"a", b"b")
    own.expect(write)
    first, second = seal_put(write, 0), seal_put(write, 1)
    assert own.get_plaintext(b"a", first) == b"contenta"
    assert own.get_plaintext(b"b", second) == b"contentb"
    assert own.get_plaintext(b"a", second) is own.get_plaintext(b"b", first) is None
    assert own.get_plaintext(b"c", first) is None


async def test_cached_plaintext_is_not_returned_for_a_modified_ciphertext() -> None:
    own, write = OwnWrites(), build_pending(b"a")
    own.expect(write)
    bytes_ = seal_put(write, 0)
    for place in range(len(bytes_)):
        changed = bytearray(bytes_)
        changed[place] ^= 1
        assert own.get_plaintext(b"a", bytes(changed)) is None
    assert own.get_plaintext(b"a", bytes_[:-1]) is own.get_plaintext(b"a", b"") is None
    assert own.get_plaintext(b"a", bytes_) == b"contenta", "the control"


async def test_plaintext_cache_returns_nothing_for_a_record_that_is_not_yet_encrypted() -> None:
    own, write = OwnWrites(), build_pending(b"a")
    own.expect(write)
    assert own.get_plaintext(b"a", b"") is None


async def test_reencrypting_a_record_invalidates_the_cache_entry_for_the_old_ciphertext() -> None:
    own, write = OwnWrites(), build_pending(b"a")
    own.expect(write)
    before = seal_put(write, 0)
    write.seal_operations(KEYRING.with_new_epoch(ENTROPY), ENTROPY)
    assert own.get_plaintext(b"a", before) is None


async def test_dropping_an_old_record_version_from_the_cache_keeps_the_latest_version() -> None:
    own, first, second = OwnWrites(), build_pending(b"a"), build_pending(b"a", plaintext=b"later")
    own.expect(first)
    own.expect(second)
    own.forget(first)
    assert own.get_plaintext(b"a", seal_put(second, 0)) == b"latera"
    own.forget(second)
    assert own.get_plaintext(b"a", seal_put(second, 0)) is None


async def test_writing_manager_and_other_manager_see_the_same_records(
    lab: StoreFixture, store: SealedStore
) -> None:
    other = await lab.open("m2")
    revision = await store.commit(
        Write((Create(build_node_record("n1")), Create(build_secret_record("s", 1, 2))))
    )
    await other.view.wait_for(revision, 30.0)
    for mine, theirs in ((store.view.nodes, other.view.nodes),
                         (store.view.secrets, other.view.secrets)):  # fmt: skip
        assert mine.values() == theirs.values()
        assert len(mine) == 1


async def test_manager_does_not_decrypt_its_own_writes(
    lab: StoreFixture, store: SealedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = await lab.open("m2")
    opened: list[bytes] = []
    open_ = aead.Opener.open

    def counting(self: aead.Opener, sealed: bytes, associated: bytes) -> bytes:
        opened.append(associated)
        return open_(self, sealed, associated)

    monkeypatch.setattr(aead.Opener, "open", counting)
    revision = await store.commit(Write((Create(build_node_record("n1")),)))
    await other.view.wait_for(revision, 30.0)
    key = lab.key(build_node_record("n1").kind, "n1")
    assert sum(key in associated for associated in opened) == 1, "by the other"


@pytest.mark.parametrize("end", ["committed", "refused", "given up"])
async def test_cached_plaintext_is_discarded_when_a_commit_succeeds_fails_or_is_cancelled(
    store: SealedStore, end: str
):
    write = Write((Create(build_node_record("n1")),))
    if end == "refused":
        await store.commit(write)
        with pytest.raises(AlreadyExists):
            await store.commit(write)
    elif end == "given up":
        waiting = asyncio.create_task(store.commit(write))
        await asyncio.sleep(0)
        assert store._own._sent, "the control: it is under way"
        waiting.cancel()
        await asyncio.wait([waiting])
    else:
        await store.commit(write)
    assert store._own._sent == {}
