"""Chooses the storage engine for the tests on real processes that name none."""

import os
from typing import Final

DEFAULT_ENGINE: Final = os.environ.get("TEST_ENGINE") or "sqlite"
"""SQLite starts faster, so the gate uses it. The part `on-etcd` repeats the tests on etcd."""
