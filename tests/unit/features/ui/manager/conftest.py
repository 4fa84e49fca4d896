"""The manager's side is tested on a control layer."""

from tests.unit.control.conftest import fleet, lab, stores

__all__ = ["fleet", "lab", "stores"]
