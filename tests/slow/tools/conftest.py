"""The checkout, as the rules read it."""

from tests.rules.fixtures import root

__all__ = ["root"]
