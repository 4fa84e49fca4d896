"""The command runs in this process."""

from tests.unit.cli.fixtures import authority, files, home, manager, run, second_manager

__all__ = ["authority", "files", "home", "manager", "run", "second_manager"]
