"""The tests of restoring share the lab of the backups' tests; probes of peers wait longer."""

import pytest

from strongroom.cluster.manager.storage import engine_start
from tests.unit.backup.fixtures import lab

__all__ = ["lab"]


@pytest.fixture(autouse=True)
def patient_probes(monkeypatch):
    """Keep a busy machine from making a peer unreachable; a closed port still refuses at once."""
    monkeypatch.setattr(engine_start, "PROBE_S", 10.0)
