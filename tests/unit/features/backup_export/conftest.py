"""Fixtures that run the command line in the test's own process."""

from tests.unit.cli.fixtures import authority, context, files, home, manager, run

__all__ = ["authority", "context", "files", "home", "manager", "run"]
