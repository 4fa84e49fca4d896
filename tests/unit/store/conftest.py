"""Makes the fixtures of `fixtures.py` available to every test in this folder."""

from tests.unit.store.fixtures import lab, store

__all__ = ["lab", "store"]
