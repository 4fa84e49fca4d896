"""Fixtures for tests of managers: a cluster to back up, and a longer timeout for peer probes."""

import pytest

from strongroom.cluster.manager.storage import engine_start
from tests.unit.backup.fixtures import lab

__all__ = ["lab"]


@pytest.fixture(autouse=True)
def long_probe_timeout(monkeypatch):
    """Raise the timeout of peer probes, so that a busy machine does not make a peer look down."""
    monkeypatch.setattr(engine_start, "PROBE_S", 10.0)
