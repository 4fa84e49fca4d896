"""The manager's side is tested on a control layer."""

from tests.unit.control.fixtures import lab, second, stores

__all__ = ["lab", "second", "stores"]
