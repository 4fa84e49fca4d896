"""A founded cluster to back up."""

from tests.unit.backup.conftest import lab

__all__ = ["lab"]
