"""Tests memory locking in a process that drops root, as `strongroom-agent spiffe` does."""

import subprocess
import sys

import pytest

SCRIPT = """
import os, resource
from strongroom.cluster.host import memory
resource.setrlimit(resource.RLIMIT_MEMLOCK, (8 << 20, 8 << 20))
memory.lock_memory()
{before}
os.setresuid(20_000, 20_000, 20_000)
try:
    bytearray(64 << 20)
except MemoryError:
    os._exit(7)
os._exit(0)
"""


@pytest.mark.needs_root
@pytest.mark.parametrize(("before", "code"), [("memory.keep_without_root()", 0), ("", 7)])
def test_allocation_beyond_memlock_limit_succeeds_after_dropping_root(before: str, code: int):
    done = subprocess.run([sys.executable, "-c", SCRIPT.format(before=before)], check=False)
    assert done.returncode == code
