"""What `status` says about slow writes."""

import os

import pytest

from strongroom.cluster.manager.reporting.slow_writes import TESTS, SlowWrites


@pytest.mark.parametrize(
    ("sync_s", "is_written", "expected"),
    [
        (0.6, True, "manager m1 has a slow disk"),
        (0.6, False, "manager m1 has a slow disk"),
        (0.0, True, "each write takes 3.0 s or more"),
        (0.0, False, ""),
    ],
)
async def test_slow_writes_are_blamed_on_disk_only_if_fdatasync_is_slow(
    *, clock, tmp_path, monkeypatch, sync_s, is_written, expected
) -> None:
    monkeypatch.setattr(os, "fdatasync", lambda _file: clock.advance(sync_s))
    writes = SlowWrites("m1", tmp_path, clock)
    for _ in range(TESTS):
        assert writes.finding == ""
        await writes.note(3.0, is_written=is_written)
    assert writes.finding.partition(":")[0] == expected
    await writes.note(0.01, is_written=True)
    assert writes.finding == ""
    assert list(tmp_path.iterdir()) == []
