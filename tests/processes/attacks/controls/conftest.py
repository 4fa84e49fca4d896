"""Fixtures for a manager's store, operations and dispatcher on SQLite."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import cast

import pytest

from strongroom.cluster.engine.interface import Engine
from tests.harness.components.stores import StoreFixture, open_sqlite_store
from tests.unit.dispatcher.lab import DispatchLab, WatchedEngine


@pytest.fixture
async def stores(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield lab


@pytest.fixture
async def engine(stores: StoreFixture) -> WatchedEngine:
    return WatchedEngine(stores.engine, stores.clock)


@pytest.fixture
async def lab(stores: StoreFixture, engine: WatchedEngine) -> DispatchLab:
    """A manager that runs inside the test process, so that tests can call its operations directly.

    It includes the code that sends secrets to agents.
    """
    lab = DispatchLab(stores, await stores.open("m1", engine=cast("Engine", engine)))
    await lab.initialise()
    return lab
