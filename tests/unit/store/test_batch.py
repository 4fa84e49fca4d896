"""Tests how queued writes are grouped into transactions, and how conflicts are reported."""

import asyncio
from collections import deque

import pytest

from strongroom.cluster.engine.interface import Absent, Compare, Delete, Entry, Put, Unchanged
from strongroom.cluster.protocol.errors import AlreadyExists, Conflict, OutcomeUnknown, StaleVersion
from strongroom.cluster.seal.keyring import new_keyring
from strongroom.cluster.store.batch import MAX_WRITES, Pending, PlainPut, take_batch
from tests.harness.fakes.entropy import SeededEntropy

ENTROPY = SeededEntropy(1)
KEYRING = new_keyring(ENTROPY)


def build_pending(
    *,
    puts: tuple[bytes, ...] = (),
    deletes: tuple[bytes, ...] = (),
    compares: tuple[Compare, ...] = (),
    guards: tuple[Compare, ...] = (),
    creates: frozenset[bytes] = frozenset(),
    size: int = 10,
) -> Pending:
    return Pending(
        done=asyncio.get_running_loop().create_future(),
        compares=compares,
        guards=guards,
        creates=creates,
        puts=tuple(PlainPut("node", key, 1, bytes(size)) for key in puts),
        ready=tuple(Delete(key) for key in deletes),
        audit=(),
        writes=(),
        audit_bytes=0,
    )


def split_into_batches(*writes: Pending) -> list[list[int]]:
    """Batch the writes as the store does, and return each batch as indexes into `writes`."""
    queue, batches = deque(writes), []
    while batch := take_batch(queue):
        batches.append([writes.index(write) for write in batch])
    return batches


async def test_writes_to_different_keys_share_a_batch() -> None:
    assert split_into_batches(*(build_pending(puts=(b"%d" % n,)) for n in range(5))) == [
        [0, 1, 2, 3, 4]
    ]


async def test_number_of_writes_per_batch_is_limited() -> None:
    batches = split_into_batches(*(build_pending(puts=(b"%d" % n,)) for n in range(MAX_WRITES + 1)))
    assert [len(batch) for batch in batches] == [MAX_WRITES, 1]


async def test_write_that_touches_an_already_written_key_starts_a_new_batch() -> None:
    writer = build_pending(puts=(b"a",))
    for second in (
        build_pending(puts=(b"a",)),
        build_pending(deletes=(b"a",)),
        build_pending(compares=(Unchanged(b"a", 1),)),
    ):
        assert split_into_batches(writer, second, build_pending(puts=(b"b",))) == [[0], [1, 2]]
    assert split_into_batches(
        build_pending(deletes=(b"a",)), build_pending(compares=(Absent(b"a"),))
    ) == [[0], [1]]


async def test_transaction_that_reads_a_key_can_be_batched_with_a_later_change_to_that_key():
    reader = build_pending(puts=(b"b",), compares=(Unchanged(b"a", 1),))
    assert split_into_batches(
        reader, build_pending(puts=(b"a",), compares=(Unchanged(b"a", 1),))
    ) == [[0, 1]]


async def test_number_of_operations_and_preconditions_per_batch_is_limited() -> None:
    many = tuple(b"a%d" % n for n in range(100))
    assert split_into_batches(
        build_pending(puts=many), build_pending(puts=tuple(b"b" + key for key in many))
    ) == [[0], [1]]
    compares = tuple(Absent(key) for key in many)
    assert split_into_batches(
        build_pending(compares=compares), build_pending(compares=compares)
    ) == [[0], [1]]


async def test_large_write_gets_its_own_batch() -> None:
    small, large = build_pending(puts=(b"s",)), build_pending(puts=(b"l",), size=400_000)
    assert split_into_batches(small, large, build_pending(puts=(b"t",))) == [[0], [1], [2]]


async def test_cancelled_write_is_dropped_from_the_queue() -> None:
    left = build_pending(puts=(b"a",))
    left.done.cancel()
    queue = deque([left, build_pending(puts=(b"b",))])
    assert len(take_batch(queue)) == 1
    assert not queue


async def test_retried_transaction_is_encrypted_again_only_if_the_encryption_key_changed() -> None:
    write = build_pending(puts=(b"a",))
    first = write.seal_operations(KEYRING, ENTROPY)
    assert write.seal_operations(KEYRING, ENTROPY) == first
    newer = KEYRING.with_new_epoch(ENTROPY)
    assert write.seal_operations(newer, ENTROPY) != first


async def test_type_of_conflict_error_depends_on_which_precondition_failed() -> None:
    create, require, guard = Absent(b"c"), Unchanged(b"r", 4), Unchanged(b"g", 2)
    write = build_pending(
        compares=(create, require), guards=(guard,), creates=frozenset({b"c"}), puts=(b"c",)
    )
    held: dict[Compare, Entry | None] = {
        create: None,
        require: Entry(b"r", b"", 1, 4),
        guard: Entry(b"g", b"", 2, 2),
    }
    assert write.find_conflict(held) is None
    exists = write.find_conflict({**held, create: Entry(b"c", b"", 8, 9)})
    assert isinstance(exists, AlreadyExists)
    assert exists.revision == 9
    stale = write.find_conflict({**held, require: Entry(b"r", b"", 1, 7)})
    assert isinstance(stale, StaleVersion)
    assert stale.revision == 7
    removed = write.find_conflict({**held, require: None})
    assert isinstance(removed, StaleVersion)
    assert removed.revision == 0
    assert type(write.find_conflict({**held, guard: None})) is Conflict


async def test_cancelled_write_stays_cancelled_when_its_result_arrives() -> None:
    write = build_pending()
    write.done.cancel()
    write.succeed(1)
    write.fail(OutcomeUnknown())
    assert write.done.cancelled()


@pytest.mark.parametrize(
    ("puts", "size", "fits"),
    [(1, 10, True), (124, 10, True), (125, 10, False), (3, 480_000, False)],
)
async def test_write_too_large_for_the_storage_engine_is_detected_before_sending(
    puts: int, size: int, *, fits: bool
) -> None:
    write = build_pending(puts=tuple(b"%d" % n for n in range(puts)), size=size)
    assert write.fits_alone is fits
    assert all(isinstance(operation, Put) for operation in write.seal_operations(KEYRING, ENTROPY))
