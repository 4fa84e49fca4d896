"""The manager's side is tested on a control layer."""

from tests.unit.control.fixtures import fleet, lab, stores

__all__ = ["fleet", "lab", "stores"]
