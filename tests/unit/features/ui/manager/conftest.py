"""Provides the control layer's fixtures to the tests of the web UI's manager endpoints."""

from tests.unit.control.fixtures import fleet, lab, stores

__all__ = ["fleet", "lab", "stores"]
