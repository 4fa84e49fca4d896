"""Compares random interleavings of writes from two managers with a dictionary as the model.

A write must succeed exactly if the records that it read are unchanged. No acknowledged write may be
lost. In the end, both managers' stores must be consistent and equal to the model.
"""

import asyncio
import tempfile
from dataclasses import dataclass
from pathlib import Path

from hypothesis import given, settings
from hypothesis import strategies as st

from strongroom.cluster.protocol.errors import AlreadyExists, StaleVersion
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.records.members import NameRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Create, Remove, Replace, Step, Write
from strongroom.cluster.store.view import Stored
from tests.harness.components.audit_chains import verify_chain
from tests.harness.components.stores import open_sqlite_store

IDS = ("secret/a", "secret/b", "secret/c")


@dataclass(frozen=True)
class PlannedWrite:
    """A write that one manager will attempt on one record.

    If `fresh` is set, the manager rereads the record first. Otherwise its copy may be stale.
    """

    manager: int
    what: str
    record_id: str
    fresh: bool


ACTS = st.builds(
    PlannedWrite,
    manager=st.integers(0, 1),
    what=st.sampled_from(["create", "replace", "remove"]),
    record_id=st.sampled_from(IDS),
    fresh=st.booleans(),
)


class Runner:
    """Applies each write to a manager's real store and to a dictionary that models the store.

    It asserts that both accept the same writes, and end up with the same records.
    """

    def __init__(self, stores: list[SealedStore]) -> None:
        self.stores = stores
        self.model: dict[str, tuple[str, int]] = {}
        """Maps each record id to its owner and the number of the last write."""
        self.read: dict[tuple[int, str], tuple[Stored[NameRecord], int]] = {}
        self.number = 0

    async def play(self, act: PlannedWrite) -> None:
        store = self.stores[act.manager]
        if act.fresh:
            await self.read_record(act)
        expected, step, after = self.decide(act)
        if step is None:
            return
        try:
            await store.commit(Write((step,)))
        except StaleVersion, AlreadyExists:
            assert not expected
            return
        assert expected
        if after is None:
            del self.model[act.record_id]
        else:
            self.model[act.record_id] = (after.owner, self.number)

    async def read_record(self, act: PlannedWrite) -> None:
        store = self.stores[act.manager]
        await store.barrier()
        stored = store.view.names.get(act.record_id)
        model = self.model.get(act.record_id)
        assert (stored.record.owner if stored else None) == (model[0] if model else None)
        if stored is not None and model is not None:
            self.read[act.manager, act.record_id] = (stored, model[1])

    def decide(self, act: PlannedWrite) -> tuple[bool, Step | None, NameRecord | None]:
        """Predict the outcome of the write `act`, using the dictionary that models the store.

        Return whether the write should succeed, the store operation that performs it, and the
        resulting record.
        """
        self.number += 1
        record = NameRecord(id=act.record_id, owner=f"owner-{self.number}")
        model = self.model.get(act.record_id)
        if act.what == "create":
            return model is None, Create(record), record
        if (act.manager, act.record_id) not in self.read:
            return False, None, None
        stored, number = self.read[act.manager, act.record_id]
        expected = model is not None and model[1] == number
        if act.what == "replace":
            return expected, Replace(stored, record), record
        return expected, Remove(stored), None

    async def check(self) -> None:
        for store in self.stores:
            await store.barrier()
            held = {stored.record.id: stored.record.owner for stored in store.view.names.values()}
            assert held == {record_id: owner for record_id, (owner, _) in self.model.items()}
            assert store.view.faults == ()


async def play(acts: list[PlannedWrite], seed: int) -> None:
    with tempfile.TemporaryDirectory() as directory:
        async with open_sqlite_store(Path(directory), seed) as lab:
            runner = Runner([await lab.open("m1"), await lab.open("m2")])
            for act in acts:
                await runner.play(act)
            await runner.check()
            # A manager that starts now must load the same state.
            runner.stores.append(await lab.open("m3"))
            await runner.check()


@settings(max_examples=40)
@given(acts=st.lists(ACTS, min_size=1, max_size=25), seed=st.integers(0, 2**32))
def test_store_shared_by_two_managers_behaves_like_a_simple_reference_model(
    acts: list[PlannedWrite], seed: int
):
    asyncio.run(play(acts, seed))


async def count_up(rounds: list[int], seed: int) -> None:
    """Let two managers race to increment a stored counter, and assert that no increment is lost.

    Each number in `rounds` says how many concurrent writes are attempted in one round.
    """
    with tempfile.TemporaryDirectory() as directory:
        async with open_sqlite_store(Path(directory), seed) as lab:
            stores = [await lab.open("m1"), await lab.open("m2")]
            await stores[0].commit(Write((Create(NameRecord(id="secret/n", owner="0")),)))
            await stores[1].barrier()
            landed: list[int] = []

            async def raise_it(store: SealedStore) -> None:
                stored = store.view.names.get("secret/n")
                assert stored is not None
                number = int(stored.record.owner) + 1
                record = NameRecord(id="secret/n", owner=str(number))
                try:
                    await store.commit(Write((Replace(stored, record),)))
                except StaleVersion as stale:
                    await store.view.wait_for(stale.revision, 30.0)
                else:
                    landed.append(number)

            for width in rounds:
                await asyncio.gather(*(raise_it(stores[n % 2]) for n in range(width)))
            await stores[0].barrier()
            final = stores[0].view.names.get("secret/n")
            assert final is not None
            # Each acknowledged write built on the one before: no value landed twice, none is
            # missing.
            assert sorted(landed) == list(range(1, int(final.record.owner) + 1))
            for stream in stores[0].view.audit_streams:
                verify_chain([link async for link in read_chain(lab.engine, lab.keyring, stream)])


@settings(max_examples=20)
@given(rounds=st.lists(st.integers(1, 12), min_size=1, max_size=8), seed=st.integers(0, 2**32))
def test_write_based_on_a_stale_read_never_overwrites_newer_data(rounds: list[int], seed: int):
    asyncio.run(count_up(rounds, seed))
