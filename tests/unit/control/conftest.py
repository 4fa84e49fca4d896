"""Makes the fixtures of `fixtures.py` available to every test in this folder."""

from tests.unit.control.fixtures import fleet, lab, rotating, second, stores

__all__ = ["fleet", "lab", "rotating", "second", "stores"]
