"""Fixtures that give the audit tests a manager's control layer and its store."""

from tests.unit.control.fixtures import lab, second, stores

__all__ = ["lab", "second", "stores"]
