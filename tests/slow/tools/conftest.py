"""The checkout, as the rules read it."""

from tests.rules.conftest import root

__all__ = ["root"]
