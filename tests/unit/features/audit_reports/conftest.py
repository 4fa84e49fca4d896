"""Fixtures that give the audit tests a manager's operations and its store."""

from tests.unit.control.fixtures import lab, second, stores

__all__ = ["lab", "second", "stores"]
