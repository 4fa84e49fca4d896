"""Makes the fixtures of `fixtures.py` available to every test in this folder."""

from tests.rules.fixtures import git_clone, modules, root

__all__ = ["git_clone", "modules", "root"]
