"""The store over SQLite, as in the unit tests."""

from tests.unit.store.fixtures import lab, store

__all__ = ["lab", "store"]
