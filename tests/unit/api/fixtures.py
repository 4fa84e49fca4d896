"""Fixtures that provide a manager's API on a SQLite store."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.harness.components.stores import StoreLab, skip_threads_and_disk, sqlite_lab
from tests.unit.api.lab import ApiLab


@pytest.fixture
async def stores(tmp_path: Path, seed: int) -> AsyncIterator[StoreLab]:
    async with sqlite_lab(tmp_path, seed) as lab:
        yield skip_threads_and_disk(lab)


@pytest.fixture
async def lab(stores: StoreLab) -> ApiLab:
    lab = ApiLab(stores, await stores.open("m1"))
    await lab.initialise()
    return lab
