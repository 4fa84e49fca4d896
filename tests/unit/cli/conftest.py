"""Makes the fixtures of `fixtures.py` available to every test in this folder."""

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
