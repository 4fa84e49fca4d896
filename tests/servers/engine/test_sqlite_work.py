"""Tests the cost of reads in SQLite VM instructions, which unlike time do not depend on load."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import Put
from strongroom.cluster.engine.sqlite_file import SqliteFile

_GRAIN = 20
"""Virtual machine steps between two calls of the progress handler."""


class CountedFile:
    """A SQLite store with sample records, for measuring the cost of reads without a clock.

    The cost is the number of instructions that SQLite's virtual machine executes.
    """

    def __init__(self, path: Path, records: int) -> None:
        self.file = SqliteFile(path, quota_bytes=1 << 30, opened_s=0.0)
        for start in range(0, records, 100):
            puts = [Put(b"%06d" % number, b"v") for number in range(start, start + 100)]
            self.file.transact(start.to_bytes(16, "big"), (), puts, 0.0)
        self._calls = 0
        self.file._reader.set_progress_handler(self._count, _GRAIN)

    def close(self) -> None:
        self.file.close()

    def _count(self) -> int:
        self._calls += 1
        return 0

    def count_watch_steps(self) -> int:
        """Return how many SQLite VM instructions it takes to read the last commit's changes."""
        self._calls = 0
        batches, _ = self.file.changes(b"", self.file.revision)
        assert [len(batch.changes) for batch in batches] == [100]
        return self._calls * _GRAIN

    def count_listing_steps(self) -> int:
        """Return how many SQLite VM instructions it takes to list all keys, page by page."""
        self._calls = 0
        after, seen = None, 0
        while True:
            page = self.file.list_page(b"", after, None, 50)
            seen += len(page.entries)
            if not page.more:
                break
            after = page.entries[-1].key
        assert seen == self.file.revision * 100 - 100
        return self._calls * _GRAIN


@pytest.fixture
def few(tmp_path: Path) -> Iterator[CountedFile]:
    with closing(CountedFile(tmp_path / "few.db", 400)) as file:
        yield file


@pytest.fixture
def many(tmp_path: Path) -> Iterator[CountedFile]:
    with closing(CountedFile(tmp_path / "many.db", 3_200)) as file:
        yield file


def test_watch_cost_does_not_grow_with_history(few: CountedFile, many: CountedFile) -> None:
    assert many.count_watch_steps() < 1.5 * few.count_watch_steps()


def test_listing_cost_grows_linearly_with_key_count(few: CountedFile, many: CountedFile) -> None:
    assert many.count_listing_steps() < 8 * 1.5 * few.count_listing_steps()
