"""`join` waits for the new manager's liveness record, and reports a timeout."""

import asyncio
from pathlib import Path

import pytest

from strongroom.cluster.control.operations.upgrade import ALIVE_PREFIX
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.host.system import Clock
from strongroom.cluster.manager.membership.join_readiness import wait_until_listed_ready
from strongroom.cluster.protocol.errors import Unavailable


async def test_join_waits_until_the_new_manager_is_listed_as_ready(tmp_path: Path) -> None:
    engine = await SqliteEngine.open(tmp_path / "store.db", Clock())
    try:
        await engine.campaign(f"{ALIVE_PREFIX}other", "other", 60)
        waiting = asyncio.create_task(wait_until_listed_ready(engine, "new"))
        with pytest.raises(Unavailable, match="has joined, but is not listed as ready"):
            await wait_until_listed_ready(engine, "new", timeout_s=0.2)
        assert not waiting.done()
        await engine.campaign(f"{ALIVE_PREFIX}new", "new", 60)
        await waiting
    finally:
        await engine.close()
