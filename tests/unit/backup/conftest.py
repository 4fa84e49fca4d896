"""Makes the fixtures of `fixtures.py` available to every test in this folder."""

from tests.unit.backup.fixtures import lab

__all__ = ["lab"]
