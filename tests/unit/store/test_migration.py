"""Copying a store to another engine: same records, links and generations, different record keys."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import Delete, Engine, Put
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.protocol.errors import AlreadyExists, IntegrityError, OpenFailed
from strongroom.cluster.seal.envelope import open_record, peek
from strongroom.cluster.seal.keyring import Keyring
from strongroom.cluster.store.key_epochs import load_wrapped_keyring
from strongroom.cluster.store.migration import StoreCopy, engine_source, keyring_for_copy
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.start_check import summarize_chains
from strongroom.cluster.store.steps import Create, Replace, Write
from tests.harness.components.stores import StoreLab, node, secret, sqlite_lab, value
from tests.harness.fakes.clock import ManualClock

CANARY = b"canary-value"


Content = dict[bytes, tuple[str, int, bytes]]


async def content_of(engine: Engine, keyring: Keyring) -> Content:
    """Return kind, generation and opened content of every record and link, by key."""
    found = {}
    async for kind, key, sealed in engine_source(engine, keyring)():
        opened = open_record(keyring, kind=kind, engine_key=key, sealed=sealed)
        found[key] = kind, opened.generation, opened.plaintext
    return found


@dataclass
class Two:
    """A store with removed and replaced records, and an empty engine."""

    lab: StoreLab
    target: SqliteEngine
    fresh: Keyring

    def copy(self) -> StoreCopy:
        source = engine_source(self.lab.engine, self.lab.keyring)
        return StoreCopy(source, self.target, self.lab.keyring, self.fresh, self.lab.entropy)

    async def before(self) -> Content:
        return await content_of(self.lab.engine, self.lab.keyring)

    async def after(self) -> Content:
        return await content_of(self.target, self.fresh)

    async def run(self) -> list[int]:
        return [done async for done in self.copy().run(self.lab.root_key)]


@pytest.fixture
async def two(tmp_path: Path, seed: int) -> AsyncIterator[Two]:
    async with sqlite_lab(tmp_path, seed) as lab:
        store = await lab.open("m1")
        entry = AuditEntry(at=0.0, caller="c", action="a", resource="r", allowed=True)
        await store.commit(Write((Create(secret("s", 1)), Create(value("s", 1, CANARY))), (entry,)))
        for number in range(120):
            await store.commit(Write((Create(node(f"n{number}")),), (entry,)))
        for name in ("one", "two", "three"):
            stored = store.view.nodes.get("n0")
            assert stored is not None
            await store.commit(Write((Replace(stored, node("n0", name=name)),)))
        await store.close()
        (tmp_path / "target").mkdir()
        target = await SqliteEngine.open(tmp_path / "target" / "store.db", ManualClock())
        yield Two(lab, target, keyring_for_copy(lab.keyring, lab.entropy))
        await target.close()


async def test_copy_is_the_store(two: Two) -> None:
    before = await two.before()
    told = await two.run()
    assert told == sorted(told)
    assert told[-1] == len(before)
    assert await two.after() == before
    wrapped = await load_wrapped_keyring(two.target)
    assert wrapped is not None
    keyring = Keyring.unwrap(two.lab.root_key, wrapped)
    copied = await two.lab.open("m1", keyring=keyring, engine=two.target, boot="later")
    stored = copied.view.nodes.get("n0")
    assert stored is not None
    assert stored.record.name == "three"
    assert stored.generation == 4
    assert copied.open_value("s", 1).reveal() == CANARY  # type: ignore[arg-type]  # plain ids
    chains = await summarize_chains(copied)
    assert chains.wrong == []
    assert chains.audit_record_count > 120
    await copied.commit(Write((Create(node("after")),)))
    assert (await summarize_chains(copied)).wrong == []


@pytest.mark.threat("T-51")
async def test_nothing_sealed_before_opens_afterwards(two: Two) -> None:
    """No record of the copy opens with the old keyring."""
    await two.run()
    key = two.lab.key(Kind.NODE, "n0")
    old, new = await two.lab.engine.read(key), await two.target.read(key)
    assert old is not None
    assert new is not None
    assert peek(new.value).epoch == two.fresh.current == two.lab.keyring.current + 1
    for keyring, sealed in ((two.fresh, old.value), (two.lab.keyring, new.value)):
        with pytest.raises(OpenFailed):
            open_record(keyring, kind="node", engine_key=key, sealed=sealed)


async def test_links_keep_the_order_of_their_transactions(two: Two) -> None:
    """The copy keeps the commit order of links across all chains."""
    other = await two.lab.open("m2")
    for number in range(3):
        await other.commit(Write((Create(node(f"by-m2-{number}")),)))
        stored = other.view.nodes.get("n0")
        assert stored is not None
    await other.close()
    await two.run()
    orders = []
    for engine in (two.lab.engine, two.target):
        page = await engine.list_page(b"")
        streams = [two.fresh.stream_prefix(s) for s in other.view.audit_streams]
        links = [e for e in page.entries if e.key[:16] in streams]
        revisions = [link.mod_revision for link in links]
        assert len(set(revisions)) == len(revisions)
        orders.append([e.key for e in sorted(links, key=lambda link: link.mod_revision)])
    assert orders[0] == orders[1]
    assert len(orders[0]) > 120


async def test_engine_that_does_not_have_what_was_written_is_noticed(two: Two) -> None:
    copy = two.copy()
    assert [done async for done in copy.run(two.lab.root_key)]
    await copy.compare()
    key = two.lab.key(Kind.NODE, "n7")
    entry, other = await two.target.read(key), await two.target.read(two.lab.key(Kind.NODE, "n8"))
    assert entry is not None
    assert other is not None
    for wrong in (Delete(key), Put(key, other.value)):
        await two.target.transact(two.lab.entropy.token(16), (), [wrong])
        with pytest.raises(IntegrityError, match="differs"):
            await copy.compare()
    await two.target.transact(two.lab.entropy.token(16), (), [Put(key, entry.value)])
    await copy.compare()


async def test_an_engine_that_holds_a_store_is_not_written_over(two: Two) -> None:
    await two.run()
    with pytest.raises(AlreadyExists):
        await two.run()


async def test_what_does_not_open_is_not_copied(two: Two) -> None:
    key = two.lab.key(Kind.NODE, "n3")
    sealed = bytearray((await two.lab.entry(key)).value)
    sealed[-1] ^= 1
    await two.lab.put_raw(key, bytes(sealed))
    with pytest.raises(IntegrityError):
        await two.run()
