"""The fixture that provides an initialised cluster to back up."""

from tests.unit.backup.fixtures import lab

__all__ = ["lab"]
