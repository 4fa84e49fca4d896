"""Makes the fixtures of `fixtures.py` available to every test in this folder."""

from tests.unit.api.fixtures import lab, stores

__all__ = ["lab", "stores"]
