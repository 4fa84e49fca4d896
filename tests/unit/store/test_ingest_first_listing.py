"""A starting store loads its records page by page, and recovers from interruptions."""

import asyncio
import gc
import weakref
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import Page
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.protocol.errors import Compacted, NoQuorum
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import new_keyring
from strongroom.cluster.store import ingest
from strongroom.cluster.store.key_epochs import bootstrap_store
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Remove, Write
from tests.harness.components.stores import (
    StoreFixture,
    UnreliableEngine,
    build_cluster_record,
    build_node_record,
)
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy


class CompactedEngine(UnreliableEngine):
    """Wraps a storage engine to simulate a compaction while the store first loads its records."""

    def __init__(
        self, lab: StoreFixture, after: int, meanwhile: Callable[[], Awaitable[None]]
    ) -> None:
        super().__init__(lab.engine)
        self._left = after
        self._meanwhile = meanwhile

    async def list_page(self, *args: object, **kwargs: object) -> Page:
        """Return a page of records, but raise `Compacted` once, on the call that the test has
        chosen.
        """
        self._left -= 1
        if self._left == 0:
            await self._meanwhile()
            raise Compacted(1)
        page: Page = await self._engine.list_page(*args, **kwargs)  # type: ignore[arg-type]  # as they came
        return page


@pytest.mark.parametrize("after", [2, 5, 9, 14])
async def test_initial_load_restarts_after_a_compaction(lab: StoreFixture, after: int) -> None:
    store = await lab.open()
    await store.commit(Write(tuple(Create(build_node_record(f"n{number}")) for number in range(6))))

    async def change() -> None:
        stored = store.view.nodes.get("n0")
        assert stored is not None
        await store.commit(Write((Remove(stored), Create(build_node_record("later")))))

    engine = CompactedEngine(lab, after, change)
    other = await lab.open("m2", "b2", engine=engine)  # type: ignore[arg-type]  # an engine wrapper
    assert set(other.view.nodes) == {"later", *(f"n{number}" for number in range(1, 6))}
    assert other.view.faults == ()
    assert gc.isenabled()


class StallingEngine(UnreliableEngine):
    """Wraps a storage engine to simulate a brief loss of quorum while records are being listed.

    Starting with call number `after`, `list_page` fails `pages` times in a row.
    """

    def __init__(self, lab: StoreFixture, *, after: int, pages: int) -> None:
        super().__init__(lab.engine)
        self._still = range(after, after + pages)
        self.page_reads = 0

    async def list_page(self, *args: object, **kwargs: object) -> Page:
        """Return a page of records from the wrapped engine, or fail during the simulated outage."""
        self.page_reads += 1
        if self.page_reads in self._still:
            raise NoQuorum
        page: Page = await self._engine.list_page(*args, **kwargs)  # type: ignore[arg-type]  # as they came
        return page


async def test_initial_load_resumes_at_the_page_that_failed(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ingest, "RETRY_S", 0)
    store = await lab.open()
    await store.commit(Write(tuple(Create(build_node_record(f"n{number}")) for number in range(6))))
    whole = StallingEngine(lab, after=0, pages=0)
    await lab.open("m2", "b2", engine=whole)  # type: ignore[arg-type]  # an engine wrapper
    engine = StallingEngine(lab, after=5, pages=4)
    other = await lab.open("m3", "b3", engine=engine)  # type: ignore[arg-type]  # an engine wrapper
    assert set(other.view.nodes) == {f"n{number}" for number in range(6)}
    assert engine.page_reads == whole.page_reads + 4


async def test_next_page_is_prefetched_while_a_page_is_processed(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ingest, "PAGE", 2)
    store = await lab.open()
    revision = await store.commit(
        Write(tuple(Create(build_node_record(f"n{number}")) for number in range(5)))
    )
    engine = StallingEngine(lab, after=0, pages=0)
    other = await lab.open("m2", "b2", engine=engine)  # type: ignore[arg-type]  # an engine wrapper
    engine.page_reads = 0
    prefix = lab.keyring.kind_prefix(Kind.NODE.value)
    seen = []
    async for entries in other._ingest._fetch_entries(prefix, revision):
        await asyncio.sleep(0)
        seen.append((len(entries), engine.page_reads))
    assert seen == [(2, 2), (2, 3), (1, 3)]


async def test_initial_load_fails_if_the_quorum_never_returns(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ingest, "RETRY_S", 0)
    await lab.open()
    engine = StallingEngine(lab, after=5, pages=1_000_000)
    with pytest.raises(NoQuorum):
        await lab.open("m2", "b2", engine=engine)  # type: ignore[arg-type]  # an engine wrapper


async def test_garbage_collector_is_reenabled_after_a_failed_load(lab: StoreFixture) -> None:
    async def nothing() -> None:
        raise RuntimeError("the engine is gone")

    with pytest.raises(RuntimeError):
        await lab.open("m3", "b3", engine=CompactedEngine(lab, 3, nothing))  # type: ignore[arg-type]  # an engine wrapper
    assert gc.isenabled()


async def test_closed_store_is_garbage_collected(
    lab: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A manager opens a new store when it switches storage engines; the old one must be freed."""
    monkeypatch.setattr(ingest, "FREEZE_RECORDS", 1)
    store = await SealedStore.open(
        lab.engine,
        lab.keyring,
        manager_id=ManagerId("m2"),
        boot="b2",
        clock=lab.clock,
        entropy=lab.entropy,
    )
    assert gc.get_freeze_count() > 0, "the control"
    view = weakref.ref(store.view)
    await store.close()
    del store
    gc.collect()
    assert view() is None


async def test_reloading_an_initially_empty_store_notifies_subscribers_of_new_records(
    tmp_path: Path, seed: int
) -> None:
    engine = await SqliteEngine.open(tmp_path / "store.db", ManualClock())
    entropy = SeededEntropy(seed)
    root_key, keyring = SecretBytes(entropy.token(32)), new_keyring(entropy)
    lab = StoreFixture(engine, keyring, root_key, seed)
    try:
        store = await lab.open()
        changed_ids: list[str] = []
        store.view.subscribe(
            lambda change: changed_ids.extend(record_change.id for record_change in change.changed)
        )
        wrapped = keyring.wrap(root_key, entropy)
        await bootstrap_store(engine, keyring, wrapped, [build_cluster_record()], entropy)
        await store._ingest.load()
        assert changed_ids == [CLUSTER_ID]
    finally:
        await lab.close()
