"""Locked memory in a process that gives up root, as `strongroom-agent spiffe` does."""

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
def test_a_limit_on_locked_memory_does_not_end_allocations(before: str, code: int) -> None:
    done = subprocess.run([sys.executable, "-c", SCRIPT.format(before=before)], check=False)
    assert done.returncode == code
