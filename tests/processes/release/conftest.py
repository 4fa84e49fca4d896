"""Makes the fixtures of `fixtures.py` available to every test in this folder."""

from tests.processes.release.fixtures import pytest_itemcollected, told

__all__ = ["pytest_itemcollected", "told"]
