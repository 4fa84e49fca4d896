"""Reuses the unit tests' fixtures for a store on SQLite."""

from tests.unit.store.fixtures import lab, store

__all__ = ["lab", "store"]
