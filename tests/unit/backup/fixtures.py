"""A fixture that provides a newly initialised cluster for the tests of backups."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from tests.harness.fakes.clock import ManualClock
from tests.servers.manager.initialised_cluster import initialise_cluster
from tests.unit.backup.lab import BackupLab


@pytest.fixture
async def lab(tmp_path: Path, clock: ManualClock, seed: int) -> AsyncIterator[BackupLab]:
    async with initialise_cluster(tmp_path, clock, seed) as founded:
        yield BackupLab(founded, tmp_path)
