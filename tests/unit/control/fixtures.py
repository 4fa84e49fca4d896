"""Fixtures that provide a manager's control layer on a SQLite store."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.harness.components.stores import StoreFixture, open_sqlite_store, skip_threads_and_disk
from tests.unit.control.lab import ControlLab
from tests.unit.control.rollout_lab import Fleet
from tests.unit.control.rotation_lab import RotationLab


@pytest.fixture
async def stores(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield skip_threads_and_disk(lab)


@pytest.fixture
async def lab(stores: StoreFixture) -> ControlLab:
    lab = ControlLab(stores, await stores.open("m1"))
    await lab.initialise()
    return lab


@pytest.fixture
async def second(lab: ControlLab, stores: StoreFixture) -> ControlLab:
    """A second manager in the same cluster as the manager of the `lab` fixture. Both use the same
    database.
    """
    return ControlLab(stores, await stores.open("m2", "b2"))


@pytest.fixture
async def rotating(lab: ControlLab) -> RotationLab:
    """A test cluster whose secret `db` has a rotation schedule and a rotation hook. The service
    `web` uses the secret on one node.
    """
    rotating = RotationLab(lab)
    await rotating.initialise()
    return rotating


@pytest.fixture
def fleet(lab: ControlLab) -> Fleet:
    """An empty test cluster for rollouts. Its `set_up` method adds nodes and a service."""
    return Fleet(lab)
