"""Compaction removes old revisions from the engine's history."""

from pathlib import Path

import pytest

from strongroom.cluster.engine.interface import REQUEST_ID_SIZE, Committed, Delete, Put
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.storage.compaction import Compaction
from strongroom.cluster.protocol.errors import Compacted

PERIODS = 3
CIPHERTEXT = b"of a value that was destroyed"


async def test_deleted_record_is_purged_from_history_and_write_ahead_log_after_retention_period(
    tmp_path: Path,
) -> None:
    entropy, path = Entropy(), tmp_path / "store"
    engine = await SqliteEngine.open(path, Clock())
    try:
        put = await engine.transact(entropy.token(REQUEST_ID_SIZE), (), [Put(b"k", CIPHERTEXT)])
        assert isinstance(put, Committed)
        await engine.transact(entropy.token(REQUEST_ID_SIZE), (), [Delete(b"k")])
        for _ in range(PERIODS + 1):
            assert (await engine.list_page(b"k", at_revision=put.revision)).entries
            assert CIPHERTEXT in Path(f"{path}-wal").read_bytes()
            await Compaction(engine, b"mark", entropy, lambda: 1).compact(PERIODS)
        with pytest.raises(Compacted):
            await engine.list_page(b"k", at_revision=put.revision)
        assert CIPHERTEXT not in Path(f"{path}-wal").read_bytes()
    finally:
        await engine.close()
