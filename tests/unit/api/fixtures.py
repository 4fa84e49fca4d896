"""Fixtures that provide a manager's API on a SQLite store."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.harness.components.stores import StoreFixture, open_sqlite_store, skip_threads_and_disk
from tests.unit.api.lab import ApiLab


@pytest.fixture
async def stores(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield skip_threads_and_disk(lab)


@pytest.fixture
async def lab(stores: StoreFixture) -> ApiLab:
    lab = ApiLab(stores, await stores.open("m1"))
    await lab.initialise()
    return lab
