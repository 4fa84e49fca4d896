"""Provides the fixtures that run a command against a manager with canned responses."""

from tests.unit.cli.fixtures import authority, files, home, manager, run, second_manager

__all__ = ["authority", "files", "home", "manager", "run", "second_manager"]
