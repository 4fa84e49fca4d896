"""The command runs in this process."""

from tests.unit.cli.fixtures import authority, context, files, home, manager, run

__all__ = ["authority", "context", "files", "home", "manager", "run"]
