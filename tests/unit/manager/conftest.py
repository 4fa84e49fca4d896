"""The tests of restoring share the lab of the backups' tests."""

from tests.unit.backup.conftest import lab

__all__ = ["lab"]
