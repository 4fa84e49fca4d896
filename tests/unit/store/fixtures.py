"""A store over SQLite for the store's tests."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from strongroom.cluster.store.sealed_store import SealedStore
from tests.harness.components.stores import StoreFixture, open_sqlite_store


@pytest.fixture
async def lab(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield lab


@pytest.fixture
async def store(lab: StoreFixture) -> SealedStore:
    return await lab.open()
