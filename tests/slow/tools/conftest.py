"""Provides the `root` fixture, which is the path of the repository."""

from tests.rules.fixtures import root

__all__ = ["root"]
