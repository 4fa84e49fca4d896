"""Provides the fixtures that run a command against a manager with canned responses."""

from tests.unit.cli.fixtures import (
    admin,
    authority,
    context,
    files,
    home,
    manager,
    run,
    second_manager,
)

__all__ = ["admin", "authority", "context", "files", "home", "manager", "run", "second_manager"]
