"""Paged listings from etcd return every key, without making etcd rescan the keys for each page."""

import itertools
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from strongroom.cluster.engine import etcd
from strongroom.cluster.engine import etcd_pb2 as pb
from strongroom.cluster.engine.etcd import EtcdEngine
from strongroom.cluster.engine.interface import Delete, Put
from tests.harness.servers.etcd_cluster import etcd_cluster
from tests.servers.engine.conformance import commit

PREFIX = b"p"
BLINDED = [random.Random(f"r{number}").randbytes(32) for number in range(400)]
SEQUENCE = [number.to_bytes(8) for number in range(1, 121)]
LATE = [(1 << 62 | number).to_bytes(8) for number in range(120)]
SHAPES = {
    "blinded": BLINDED[:120],
    "counted": SEQUENCE,
    "counted from late on": LATE,
    "in two heaps": [*SEQUENCE[:60], *LATE[:60]],
    "one place": [b"\x07" * 8 + number.to_bytes(4) for number in range(120)],
    "short": [bytes(pair) for pair in itertools.product(range(11), repeat=2)],
    "at the edges": [b"\0" * 9, b"\xff" * 8, b"\xff" * 9, *SEQUENCE, b"\0", b"\xff"],
}


@pytest.fixture
async def engine(tmp_path: Path, program: Path) -> AsyncIterator[EtcdEngine]:
    async with etcd_cluster(tmp_path, program=program) as members:
        yield members[0].engine


async def list_all_keys(engine: EtcdEngine, limit: int, at: int | None = None) -> list[bytes]:
    """Return every key that starts with `PREFIX`, fetched in pages of `limit` keys."""
    keys: list[bytes] = []
    more, revision = True, at
    while more:
        page = await engine.list_page(
            PREFIX, after=keys[-1] if keys else None, at_revision=revision, limit=limit
        )
        assert len(page.entries) <= limit
        keys += [entry.key for entry in page.entries]
        more, revision = page.more, page.revision
        assert page.entries or not more
    return keys


async def test_listing_is_complete_and_sorted_for_any_key_distribution(
    engine: EtcdEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(etcd, "CHEAP_COUNT", 3)
    await commit(engine, *(Put(key, b"x") for key in (b"o\xff" * 9, b"q", b"q\0")))
    for shape, ends in SHAPES.items():
        keys = sorted(PREFIX + end for end in set(ends))
        for some in _split_into_batches(keys):
            await commit(engine, *(Put(key, b"v") for key in some))
        full = await engine.barrier()
        for limit in (1, 7, 100, 1_000):
            assert await list_all_keys(engine, limit) == keys, (shape, limit)
        for some in _split_into_batches(keys):
            await commit(engine, *(Delete(key) for key in some))
        assert await list_all_keys(engine, 7) == []
        assert await list_all_keys(engine, 7, full) == keys, shape


async def test_paged_listing_makes_etcd_scan_each_key_only_a_few_times(
    engine: EtcdEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = sorted(PREFIX + end for end in BLINDED)
    for some in _split_into_batches(keys):
        await commit(engine, *(Put(key, b"v") for key in some))
    counted = []
    ask = engine._calls.range

    async def counting(request: pb.RangeRequest) -> pb.RangeResponse:
        reply = await ask(request)
        counted.append(reply.count)
        return reply

    monkeypatch.setattr(engine._calls, "range", counting)
    assert await list_all_keys(engine, 10) == keys
    each_page_up_to_the_end = sum(counted)
    assert each_page_up_to_the_end > 15 * len(keys)
    counted.clear()
    monkeypatch.setattr(etcd, "CHEAP_COUNT", 10)
    assert await list_all_keys(engine, 10) == keys
    assert sum(counted) < 4 * len(keys)


async def test_listing_that_starts_beyond_the_last_key_of_a_prefix_is_empty(
    engine: EtcdEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(etcd, "CHEAP_COUNT", 10)
    keys = sorted(PREFIX + end for end in BLINDED)
    for some in _split_into_batches(keys):
        await commit(engine, *(Put(key, b"v") for key in some))
    assert await list_all_keys(engine, 7) == keys
    assert (await engine.list_page(PREFIX, after=b"q")).entries == ()


async def test_page_size_for_listing_etcd_keys_grows_at_most_tenfold_per_request(
    engine: EtcdEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """When listing keys, the manager sizes each request by the values that it has seen so far.
    Large values may follow small ones, so unlimited growth could produce an oversized response.
    """
    small = [PREFIX + b"a%04d" % number for number in range(100)]
    large = [PREFIX + b"b%04d" % number for number in range(60)]
    await commit(engine, *(Put(key, b"") for key in small))
    for key in large:
        await commit(engine, Put(key, b"v" * 100_000))
    wanted = []
    ask = engine._calls.range

    async def noting(request: pb.RangeRequest) -> pb.RangeResponse:
        wanted.append(request.limit)
        return await ask(request)

    monkeypatch.setattr(engine._calls, "range", noting)
    page = await engine.list_page(PREFIX, limit=10_000)
    assert [entry.key for entry in page.entries] == small + large
    assert wanted == [100, 1_000]


def _split_into_batches(keys: list[bytes]) -> list[list[bytes]]:
    return [keys[at : at + 100] for at in range(0, len(keys), 100)]
