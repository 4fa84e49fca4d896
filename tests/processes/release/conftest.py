"""Makes the fixture of `fixtures.py` available to every test in this folder."""

from tests.processes.release.fixtures import filled_cluster

__all__ = ["filled_cluster"]
