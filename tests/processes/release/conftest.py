"""Makes the fixtures of `fixtures.py` available to every test in this folder."""

from tests.processes.release.fixtures import filled_cluster, pytest_itemcollected

__all__ = ["filled_cluster", "pytest_itemcollected"]
