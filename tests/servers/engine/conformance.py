"""The tests that every storage engine (etcd, SQLite) must pass through the `Engine` interface.

Each engine's test class inherits from `EngineConformance` and provides two fixtures. `engine` is an
empty engine, and `small_engine` is an empty engine with a quota of `SMALL_QUOTA_BYTES`.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Sequence

import pytest

from strongroom.cluster.engine.interface import (
    MAX_KEY_BYTES,
    MAX_OPERATIONS,
    MAX_VALUE_BYTES,
    Absent,
    Cancelled,
    Change,
    Committed,
    Compare,
    CompareFailed,
    Delete,
    Engine,
    Entry,
    Operation,
    OutcomeUnknown,
    Put,
    Unchanged,
    WatchBatch,
)
from strongroom.cluster.protocol.errors import (
    Compacted,
    InvalidRequest,
    StorageFull,
    TransactionTooLarge,
)
from tests.harness.fakes.entropy import SeededEntropy

SMALL_QUOTA_BYTES = 16 << 20
TIMEOUT_S = 60.0
"""How long a test waits for a watch or a campaign."""

_numbers = itertools.count(1)


def generate_request_id() -> bytes:
    """Return a unique request id."""
    return next(_numbers).to_bytes(16, "big")


async def commit(
    engine: Engine, *operations: Operation, compares: Sequence[Compare] = ()
) -> Committed:
    """Commit the operations in one transaction, and fail the test if it does not commit."""
    outcome = await engine.transact(generate_request_id(), compares, operations)
    assert isinstance(outcome, Committed), outcome
    return outcome


async def read_existing(engine: Engine, key: bytes) -> Entry:
    """Read and return the entry stored under `key`. Fail the test if the key does not exist."""
    entry = await engine.read(key)
    assert entry is not None
    return entry


async def read_batches(stream: AsyncIterator[WatchBatch], count: int) -> list[WatchBatch]:
    """Read and return the next `count` batches of changes from the watch `stream`."""
    async with asyncio.timeout(TIMEOUT_S):
        return [await anext(stream) for _ in range(count)]


async def increment(engine: Engine, key: bytes) -> int:
    """Add 1 to the number stored under `key`, and return the store revision of that write.

    The write is a compare-and-set, which is retried until it succeeds.
    """
    while True:
        found = await engine.read(key)
        compare = Absent(key) if found is None else Unchanged(key, found.mod_revision)
        value = b"1" if found is None else b"%d" % (int(found.value) + 1)
        outcome = await engine.transact(generate_request_id(), [compare], [Put(key, value)])
        if isinstance(outcome, Committed):
            return outcome.revision
        assert isinstance(outcome, CompareFailed), outcome


async def _fill_quota(engine: Engine, key: bytes) -> bytes:
    """Overwrite `key` with large values until the storage engine reports that it is full.

    Return the last value that was written successfully.
    """
    acknowledged = b""
    for number in range(200):
        value = bytes([number]) * 500_000
        try:
            await commit(engine, Put(key, value))
        except StorageFull:
            return acknowledged
        acknowledged = value
    pytest.fail("the quota was never reached")


class EngineConformance:
    """The tests of the `Engine` interface, which each engine's test class inherits."""

    async def test_written_value_is_read_with_its_revisions(self, engine: Engine) -> None:
        first = await commit(engine, Put(b"k", b"one"))
        second = await commit(engine, Put(b"k", b"two"))
        assert second.revision > first.revision
        expected = Entry(b"k", b"two", first.revision, second.revision)
        assert await engine.read(b"k") == expected
        assert await engine.read(b"k", linearizable=False) == expected

    async def test_absent_key_reads_as_none(self, engine: Engine) -> None:
        await commit(engine, Put(b"kk", b"v"))
        assert await engine.read(b"k") is None

    async def test_binary_keys_and_values_are_read_back_unchanged(self, engine: Engine) -> None:
        key, value = b"\x00\xff" * 8, bytes(range(256))
        await commit(engine, Put(key, value), Put(b"\xff\xff", b""))
        assert (await read_existing(engine, key)).value == value
        assert (await read_existing(engine, b"\xff\xff")).value == b""
        page = await engine.list_page(b"\xff")
        assert [entry.key for entry in page.entries] == [b"\xff\xff"]

    async def test_absent_compare_fails_once_key_exists(self, engine: Engine) -> None:
        first = await engine.transact(generate_request_id(), [Absent(b"k")], [Put(b"k", b"one")])
        second = await engine.transact(generate_request_id(), [Absent(b"k")], [Put(b"k", b"two")])
        assert isinstance(first, Committed)
        assert second == CompareFailed((Entry(b"k", b"one", first.revision, first.revision),))
        assert (await read_existing(engine, b"k")).value == b"one"

    async def test_unchanged_compare_fails_for_modified_or_missing_key(
        self, engine: Engine
    ) -> None:
        old = await commit(engine, Put(b"k", b"one"))
        await commit(engine, Put(b"k", b"two"))
        compares = [Unchanged(b"k", old.revision), Unchanged(b"none", old.revision)]
        outcome = await engine.transact(generate_request_id(), compares, [Put(b"other", b"x")])
        assert outcome == CompareFailed((await read_existing(engine, b"k"), None))
        assert await engine.read(b"other") is None

    async def test_unchanged_compare_fails_for_recreated_key(self, engine: Engine) -> None:
        old = await commit(engine, Put(b"k", b"same"))
        await commit(engine, Delete(b"k"))
        new = await commit(engine, Put(b"k", b"same"))
        outcome = await engine.transact(
            generate_request_id(), [Unchanged(b"k", old.revision)], [Put(b"k", b"x")]
        )
        assert outcome == CompareFailed((Entry(b"k", b"same", new.revision, new.revision),))

    async def test_failed_compare_returns_all_compared_entries_in_order(
        self, engine: Engine
    ) -> None:
        done = await commit(engine, Put(b"a", b"1"), Put(b"b", b"2"))
        compares: list[Compare] = [Unchanged(b"a", done.revision), Absent(b"c"), Absent(b"b")]
        outcome = await engine.transact(generate_request_id(), compares, [Delete(b"a")])
        assert isinstance(outcome, CompareFailed)
        assert [entry and entry.value for entry in outcome.current] == [b"1", None, b"2"]

    async def test_transaction_applies_all_at_one_revision(self, engine: Engine) -> None:
        await commit(engine, Put(b"gone", b"x"))
        done = await commit(engine, Put(b"a", b"1"), Put(b"b", b"2"), Delete(b"gone"))
        a, b = await read_existing(engine, b"a"), await read_existing(engine, b"b")
        assert a.mod_revision == b.mod_revision == done.revision
        assert await engine.read(b"gone") is None

    async def test_removing_an_absent_key_is_no_error(self, engine: Engine) -> None:
        await commit(engine, Delete(b"never"))
        assert await engine.read(b"never") is None

    async def test_same_request_id_applies_once(self, engine: Engine) -> None:
        once = generate_request_id()
        first = await engine.transact(once, [Absent(b"k")], [Put(b"k", b"1")])
        await commit(engine, Put(b"k", b"2"))
        again = await engine.transact(once, [Absent(b"k")], [Put(b"k", b"1")])
        assert isinstance(first, Committed)
        assert again == first
        assert (await read_existing(engine, b"k")).value == b"2"

    async def test_failed_request_id_may_commit_when_sent_again(self, engine: Engine) -> None:
        await commit(engine, Put(b"k", b"1"))
        once = generate_request_id()
        failed = await engine.transact(once, [Absent(b"k")], [Put(b"k", b"2")])
        await commit(engine, Delete(b"k"))
        then = await engine.transact(once, [Absent(b"k")], [Put(b"k", b"2")])
        assert isinstance(failed, CompareFailed)
        assert isinstance(then, Committed)

    async def test_concurrent_requests_with_same_id_apply_once(self, engine: Engine) -> None:
        once = generate_request_id()
        outcomes = await asyncio.gather(
            *(engine.transact(once, [], [Put(b"k", b"v")]) for _ in range(8))
        )
        assert len(set(outcomes)) == 1
        assert isinstance(outcomes[0], Committed)
        assert (await read_existing(engine, b"k")).mod_revision == outcomes[0].revision

    async def test_request_cancelled_before_sending_never_commits(self, engine: Engine) -> None:
        never = generate_request_id()
        assert await engine.cancel(never) == Cancelled()
        assert await engine.transact(never, [], [Put(b"k", b"v")]) == CompareFailed(())
        assert await engine.cancel(never) == Cancelled()
        assert await engine.read(b"k") is None

    async def test_cancel_after_commit_returns_commit_revision(self, engine: Engine) -> None:
        done = generate_request_id()
        outcome = await engine.transact(done, [], [Put(b"k", b"v")])
        assert await engine.cancel(done) == outcome
        assert (await read_existing(engine, b"k")).value == b"v"

    async def test_concurrent_cancel_and_transaction_report_same_outcome(
        self, engine: Engine
    ) -> None:
        for number in range(20):
            key, racing = b"race%d" % number, generate_request_id()
            sent, result = await asyncio.gather(
                engine.transact(racing, [], [Put(key, b"v")]), engine.cancel(racing)
            )
            found = await engine.read(key)
            if isinstance(result, Committed):
                assert sent == result
                assert found is not None
                assert found.mod_revision == result.revision
            else:
                assert result == Cancelled()
                assert sent == CompareFailed(())
                assert found is None

    async def test_cancel_reports_whether_abandoned_transaction_committed(
        self, engine: Engine
    ) -> None:
        for number in range(20):
            key, left = b"left%d" % number, generate_request_id()
            sending = asyncio.ensure_future(engine.transact(left, [], [Put(key, b"v")]))
            await asyncio.sleep(0.0005 * number)
            sending.cancel()
            await asyncio.wait([sending])
            result = await engine.cancel(left)
            found = await engine.read(key)
            assert not isinstance(result, OutcomeUnknown)
            assert (found is not None) == isinstance(result, Committed)

    async def test_concurrent_increments_lose_no_update(self, engine: Engine) -> None:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(increment(engine, b"n")) for _ in range(40)]
        assert (await read_existing(engine, b"n")).value == b"40"
        assert len({task.result() for task in tasks}) == 40

    async def test_read_sees_every_acknowledged_write(self, engine: Engine) -> None:
        for number in range(20):
            done = await commit(engine, Put(b"k", b"%d" % number))
            assert await engine.barrier() >= done.revision
            assert (await read_existing(engine, b"k")).mod_revision == done.revision

    async def test_paged_listing_returns_all_keys_in_order(self, engine: Engine) -> None:
        names = [b"p/%03d" % number for number in range(25)]
        await commit(engine, *(Put(name, name) for name in reversed(names)), Put(b"q", b""))
        await commit(engine, Put(b"o", b""))
        found: list[bytes] = []
        after: bytes | None = None
        while True:
            page = await engine.list_page(b"p/", after=after, limit=10)
            found += [entry.value for entry in page.entries]
            if not page.more:
                break
            after = page.entries[-1].key
        assert found == names

    async def test_full_last_page_reports_no_more_pages(self, engine: Engine) -> None:
        await commit(engine, Put(b"p/1", b""), Put(b"p/2", b""))
        assert not (await engine.list_page(b"p/", limit=2)).more
        assert (await engine.list_page(b"p/", limit=1)).more
        empty = await engine.list_page(b"x/")
        assert empty.entries == ()
        assert empty.more is False

    async def test_pages_at_a_revision_do_not_see_later_writes(self, engine: Engine) -> None:
        await commit(engine, *(Put(b"p/%d" % number, b"old") for number in range(6)))
        first = await engine.list_page(b"p/", limit=3)
        await commit(engine, Put(b"p/4", b"new"), Delete(b"p/5"), Put(b"p/9", b"new"))
        second = await engine.list_page(
            b"p/", after=first.entries[-1].key, at_revision=first.revision, limit=3
        )
        assert [(e.key, e.value) for e in second.entries] == [
            (b"p/3", b"old"),
            (b"p/4", b"old"),
            (b"p/5", b"old"),
        ]
        assert second.revision == first.revision
        assert second.more is False

    async def test_empty_prefix_lists_every_key(self, engine: Engine) -> None:
        leadership = await engine.campaign("duty", "me", 10)
        await commit(engine, Put(b"\x00", b""), Put(b"m", b""), Put(b"\xff", b""))
        page = await engine.list_page(b"")
        assert [entry.key for entry in page.entries] == [b"\x00", b"m", b"\xff"]
        await leadership.resign()

    async def test_listing_at_compacted_revision_fails(self, engine: Engine) -> None:
        old = await commit(engine, Put(b"k", b"1"))
        for number in range(5):
            new = await commit(engine, Put(b"k", b"%d" % number))
        await engine.compact(new.revision)
        with pytest.raises(Compacted):
            await engine.list_page(b"", at_revision=old.revision)
        page = await engine.list_page(b"", at_revision=new.revision)
        assert [entry.value for entry in page.entries] == [b"4"]
        await engine.compact(new.revision)
        await engine.compact(old.revision)

    async def test_future_revision_cannot_be_compacted(self, engine: Engine) -> None:
        with pytest.raises(InvalidRequest):
            await engine.compact(await engine.barrier() + 100)

    async def test_future_revision_cannot_be_listed(self, engine: Engine) -> None:
        head = await engine.barrier()
        with pytest.raises(InvalidRequest):
            await engine.list_page(b"", at_revision=head + 100)
        assert (await engine.list_page(b"", at_revision=head)).revision == head

    async def test_watch_yields_whole_revisions_in_order(self, engine: Engine) -> None:
        start = await engine.barrier()
        made = [await commit(engine, Put(b"w/a", b"1"), Put(b"w/b", b"2"), Put(b"x", b"0"))]
        made.append(await commit(engine, Delete(b"w/a")))
        stream = engine.watch(b"w/", start + 1)
        found = await read_batches(stream, 2)
        await commit(engine, Put(b"y", b"elsewhere"))
        made.append(await commit(engine, Put(b"w/b", b"3")))
        found += await read_batches(stream, 1)
        assert [batch.revision for batch in found] == [done.revision for done in made]
        assert sorted((c.entry.key, c.entry.value) for c in found[0].changes) == [
            (b"w/a", b"1"),
            (b"w/b", b"2"),
        ]
        assert [(c.entry.key, c.entry.value, c.deleted) for c in found[1].changes] == [
            (b"w/a", b"", True)
        ]
        last = Entry(b"w/b", b"3", made[0].revision, made[2].revision)
        assert found[2].changes == (Change(last, deleted=False),)

    async def test_watch_from_the_middle_of_history_skips_earlier_changes(
        self, engine: Engine
    ) -> None:
        made = [await commit(engine, Put(b"w", b"%d" % number)) for number in range(5)]
        found = await read_batches(engine.watch(b"w", made[3].revision), 2)
        assert [batch.revision for batch in found] == [made[3].revision, made[4].revision]

    async def test_watch_replays_long_history_completely(self, engine: Engine) -> None:
        start = await engine.barrier()
        made = [
            await commit(engine, *(Put(b"w/%d/%d" % (n, i), b"v") for i in range(50)))
            for n in range(12)
        ]
        found = await read_batches(engine.watch(b"w/", start + 1), 12)
        assert [batch.revision for batch in found] == [done.revision for done in made]
        assert {len(batch.changes) for batch in found} == {50}

    async def test_large_values_are_watched_and_listed_whole(self, engine: Engine) -> None:
        start = await engine.barrier()
        values = {b"w/%d" % number: bytes([number]) * 600_000 for number in range(16)}
        names = sorted(values)
        for pair in zip(names[::2], names[1::2], strict=True):
            await commit(engine, *(Put(name, values[name]) for name in pair))
        found = await read_batches(engine.watch(b"w/", start + 1), 8)
        assert {c.entry.key: c.entry.value for b in found for c in b.changes} == values
        listed: dict[bytes, bytes] = {}
        page = await engine.list_page(b"w/")
        listed |= {entry.key: entry.value for entry in page.entries}
        while page.more:
            page = await engine.list_page(
                b"w/", after=page.entries[-1].key, at_revision=page.revision
            )
            listed |= {entry.key: entry.value for entry in page.entries}
        assert listed == values

    async def test_random_transactions_match_a_naive_model(
        self, engine: Engine, entropy: SeededEntropy
    ) -> None:
        model: dict[bytes, tuple[bytes, int]] = {}
        states: dict[int, dict[bytes, bytes]] = {}
        for number in range(150):
            drawn = entropy.token(4)
            keys = {b"m/%d" % (draw % 8) for draw in drawn[:2]}
            guarded = b"m/%d" % (drawn[2] % 8)
            known = model.get(guarded)
            compare = Unchanged(guarded, known[1]) if known and drawn[3] % 4 else Absent(guarded)
            operations: list[Operation] = [
                Put(key, b"%d" % number) if drawn[3] % 3 else Delete(key) for key in keys
            ]
            outcome = await engine.transact(generate_request_id(), [compare], operations)
            holds = isinstance(compare, Unchanged) or known is None
            assert isinstance(outcome, Committed if holds else CompareFailed)
            if isinstance(outcome, Committed):
                for operation in operations:
                    if isinstance(operation, Put):
                        model[operation.key] = (operation.value, outcome.revision)
                    else:
                        model.pop(operation.key, None)
                states[outcome.revision] = {key: value for key, (value, _) in model.items()}
        assert states
        for revision, state in states.items():
            page = await engine.list_page(b"m/", at_revision=revision)
            assert {entry.key: entry.value for entry in page.entries} == state

    async def test_watch_from_before_compaction_raises_compacted(self, engine: Engine) -> None:
        old = await commit(engine, Put(b"k", b"1"))
        await commit(engine, Put(b"k", b"2"))
        new = await commit(engine, Put(b"k", b"3"))
        await engine.compact(new.revision)
        with pytest.raises(Compacted):
            await read_batches(engine.watch(b"k", old.revision), 1)

    async def test_watch_from_compaction_revision_misses_no_change(self, engine: Engine) -> None:
        await commit(engine, Put(b"k", b"1"))
        gone = await commit(engine, Delete(b"k"))
        later = await commit(engine, Put(b"k", b"2"))
        await engine.compact(gone.revision)
        found = await read_batches(engine.watch(b"k", gone.revision), 2)
        assert [batch.revision for batch in found] == [gone.revision, later.revision]
        assert found[0].changes[0].deleted

    async def test_watch_fails_instead_of_skipping_compacted_delete(self, engine: Engine) -> None:
        await commit(engine, Put(b"k", b"1"))
        gone = await commit(engine, Delete(b"k"))
        later = await commit(engine, Put(b"k", b"2"))
        await engine.compact(later.revision)
        with pytest.raises(Compacted):
            await read_batches(engine.watch(b"k", gone.revision), 1)

    async def test_watch_reports_each_concurrent_write_once(self, engine: Engine) -> None:
        start = await engine.barrier()
        watching = asyncio.ensure_future(read_batches(engine.watch(b"c/", start + 1), 40))
        async with asyncio.TaskGroup() as group:
            for number in range(40):
                group.create_task(commit(engine, Put(b"c/%d" % number, b"v")))
        found = await watching
        revisions = [batch.revision for batch in found]
        assert revisions == sorted(set(revisions))
        assert {c.entry.key for batch in found for c in batch.changes} == {
            b"c/%d" % number for number in range(40)
        }

    @pytest.mark.parametrize(
        "operations",
        [
            [Put(b"k%d" % number, b"") for number in range(MAX_OPERATIONS)],
            [Put(b"k", bytes(MAX_VALUE_BYTES + 1))],
            [Put(b"a", bytes(MAX_VALUE_BYTES)), Put(b"b", bytes(MAX_VALUE_BYTES))],
        ],
        ids=["too many", "value too large", "too large together"],
    )
    async def test_oversized_transaction_is_refused(
        self, engine: Engine, operations: list[Operation]
    ) -> None:
        with pytest.raises(TransactionTooLarge):
            await engine.transact(generate_request_id(), [], operations)

    async def test_the_largest_transactions_fit(self, engine: Engine) -> None:
        await commit(engine, *(Put(b"k%d" % n, b"") for n in range(MAX_OPERATIONS - 1)))
        await commit(engine, Put(b"k" * MAX_KEY_BYTES, bytes(MAX_VALUE_BYTES)), Put(b"b", b""))
        assert len((await read_existing(engine, b"k" * MAX_KEY_BYTES)).value) == MAX_VALUE_BYTES

    @pytest.mark.parametrize("key", [b"", bytes(MAX_KEY_BYTES + 1)], ids=["empty", "too long"])
    async def test_empty_or_too_long_key_is_refused(self, engine: Engine, key: bytes) -> None:
        with pytest.raises(InvalidRequest):
            await engine.transact(generate_request_id(), [], [Put(key, b"")])

    async def test_two_operations_on_same_key_are_refused(self, engine: Engine) -> None:
        with pytest.raises(InvalidRequest):
            await engine.transact(generate_request_id(), [], [Put(b"k", b"1"), Delete(b"k")])

    @pytest.mark.parametrize("size", [0, 15, 17])
    async def test_request_id_of_wrong_size_is_refused(self, engine: Engine, size: int) -> None:
        with pytest.raises(InvalidRequest):
            await engine.transact(bytes(size), [], [Put(b"k", b"")])
        with pytest.raises(InvalidRequest):
            await engine.cancel(bytes(size))

    async def test_second_candidate_waits_until_leader_resigns(self, engine: Engine) -> None:
        first = await engine.campaign("placement", "m1", 10)
        assert await engine.holders() == {"placement": "m1"}
        waiting = asyncio.ensure_future(engine.campaign("placement", "m2", 10))
        other = await engine.campaign("schedule", "m2", 10)
        await commit(engine, Put(b"k", b"1"), compares=[first.guard])
        assert not waiting.done()
        await first.resign()
        async with asyncio.timeout(TIMEOUT_S):
            await first.lost()
            second = await waiting
        assert await engine.holders() == {"placement": "m2", "schedule": "m2"}
        await other.resign()
        await second.resign()
        assert await engine.holders() == {}

    async def test_replaced_leader_cannot_write_or_end_new_leadership(self, engine: Engine) -> None:
        former = await engine.campaign("alive", "former", 10, take_over=True)
        async with asyncio.timeout(30):
            current = await engine.campaign("alive", "current", 10, take_over=True)
        late = await engine.transact(generate_request_id(), [former.guard], [Put(b"k", b"late")])
        assert isinstance(late, CompareFailed)
        await former.resign()
        assert await engine.holders() == {"alive": "current"}
        await commit(engine, Put(b"k", b"mine"), compares=[current.guard])
        await current.resign()
        assert await engine.holders() == {}

    async def test_guarded_write_fails_after_leader_resigns(self, engine: Engine) -> None:
        first = await engine.campaign("placement", "m1", 10)
        await first.resign()
        late = await engine.transact(generate_request_id(), [first.guard], [Put(b"k", b"late")])
        assert late == CompareFailed((None,))
        second = await engine.campaign("placement", "m2", 10)
        late = await engine.transact(generate_request_id(), [first.guard], [Put(b"k", b"late")])
        assert isinstance(late, CompareFailed)
        assert await engine.read(b"k") is None
        await commit(engine, Put(b"k", b"mine"), compares=[second.guard])
        await second.resign()

    async def test_cancelled_campaign_does_not_block_next_candidate(self, engine: Engine) -> None:
        for number in range(5):
            waiting = asyncio.ensure_future(engine.campaign("duty", "left", 10))
            await asyncio.sleep(0.001 * number)
            waiting.cancel()
            await asyncio.wait([waiting])
            if not waiting.cancelled():
                await waiting.result().resign()
        async with asyncio.timeout(TIMEOUT_S):
            held = await engine.campaign("duty", "next", 10)
        assert await engine.holders() == {"duty": "next"}
        await held.resign()

    async def test_full_store_accepts_writes_again_after_recover_space(
        self, small_engine: Engine
    ) -> None:
        engine = small_engine
        acknowledged = await _fill_quota(engine, b"k")
        assert (await read_existing(engine, b"k")).value == acknowledged
        await engine.recover_space()
        await commit(engine, Put(b"k", b"again"))
        assert (await read_existing(engine, b"k")).value == b"again"

    async def test_status_reports_leader_revision_and_size(self, engine: Engine) -> None:
        done = await commit(engine, Put(b"k", b"1"))
        status = await engine.status()
        assert status.revision >= done.revision
        assert status.leader in {member.name for member in status.members}
        assert 0 < status.size_bytes < status.quota_bytes
        assert status.alarms == ()
