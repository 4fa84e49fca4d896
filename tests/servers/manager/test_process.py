"""Hardening of a manager: no core dumps, no access by other processes of its uid, no swap."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

NOBODY = 65_534
# With "restricted", the process lacks the rights for some measures.
HARDENING = """
import ctypes, json, os, resource, sys
from strongroom.cluster.manager.process import harden
from tests.harness.host.system_calls import MLOCKALL, fake_results
PR_GET_DUMPABLE = 3
if sys.argv[1] == "restricted":
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (65_536, 65_536))
    os.setresuid(65_534, 65_534, 65_534)
    ctypes.CDLL(None).prctl(4, 1, 0, 0, 0)
    # With a higher limit mlockall succeeds, and later allocations fail.
    fake_results({MLOCKALL: 0})
def state():
    status = open("/proc/self/status").read()
    return [
        ctypes.CDLL(None).prctl(PR_GET_DUMPABLE, 0, 0, 0, 0),
        int(status.split("VmLck:")[1].split()[0]) > 0,
    ]
resource.setrlimit(resource.RLIMIT_CORE, (1, resource.getrlimit(resource.RLIMIT_CORE)[1] or 1))
before = state()
harden()
print(json.dumps([before, state(), resource.getrlimit(resource.RLIMIT_CORE)]))
"""
HOLDING = """
import ctypes, os, sys
from strongroom.cluster.manager.process import harden
os.setresgid(65_534, 65_534, 65_534)
os.setresuid(65_534, 65_534, 65_534)
ctypes.CDLL(None).prctl(4, 1, 0, 0, 0)
if sys.argv[1] == "hardened":
    harden()
print("ready", flush=True)
sys.stdin.read()
"""
CRASHING = """
import ctypes, os, resource
from strongroom.cluster.manager import process
hard = resource.getrlimit(resource.RLIMIT_CORE)[1]
assert hard != 0
resource.setrlimit(resource.RLIMIT_CORE, (hard, hard))
resource.setrlimit = lambda *_: None
process.harden()
{then}
os.abort()
"""
READING = """
import os, sys
os.setresgid(65_534, 65_534, 65_534)
os.setresuid(65_534, 65_534, 65_534)
print('CANARY' in open(f'/proc/{sys.argv[1]}/environ').read())
"""


@pytest.mark.needs_root
@pytest.mark.parametrize(("mode", "is_locked"), [("free", True), ("restricted", False)])
def test_process_hardening_applies_every_protection_that_the_system_permits(
    mode: str, is_locked: bool
):
    """To keep secrets off the disk, a manager disables core dumps and locks its memory. If the
    system forbids locking memory, the manager must log that and still disable core dumps.
    """
    done = subprocess.run(
        [sys.executable, "-c", HARDENING, mode], capture_output=True, text=True, check=True
    )
    *logged, result = done.stdout.splitlines()
    before, after, core = json.loads(result)
    assert before == [1, False]
    assert after == [0, is_locked]
    # Hooks and the engine need a limit of 1, which no dump fits.
    assert core in ([0, 0], [0, 1])
    assert any("hardening.mlock_not_permitted" in line for line in logged) is not is_locked


@pytest.mark.needs_root
@pytest.mark.threat("T-29")
@pytest.mark.control("T-29", without="cluster/manager/process.py::harden")
def test_process_of_same_uid_cannot_read_manager_environment() -> None:
    """Without hardening, an attacker with the manager's uid could read its environment from
    /proc/PID.
    """
    with run_target_process("hardened") as pid:
        assert Path(f"/proc/{pid}/environ").stat().st_uid == 0
        refused = read_as_nobody(pid)
        assert refused.returncode != 0
        assert "PermissionError" in refused.stderr
    with run_target_process("as it is") as pid:
        assert Path(f"/proc/{pid}/environ").stat().st_uid == NOBODY
        assert read_as_nobody(pid).stdout.strip() == "True", "the control reads it"


@pytest.mark.needs_root
@pytest.mark.threat("T-29")
def test_non_dumpable_flag_alone_prevents_core_dump(tmp_path: Path) -> None:
    """A core dump would leak a manager's keys. The kernel's non-dumpable flag must prevent a dump
    even if the size of core files is unlimited. As a control, the test also crashes a process
    without that flag.
    """
    assert not crash_process(tmp_path / "hardened", "")
    if not Path("/proc/sys/kernel/core_pattern").read_text().startswith("|"):
        assert crash_process(tmp_path / "control", "ctypes.CDLL(None).prctl(4, 1, 0, 0, 0)")


def crash_process(directory: Path, then: str) -> bool:
    """Start a process that applies the manager's hardening, runs the Python code `then`, and
    aborts. Return whether it produced a core dump.
    """
    directory.mkdir()
    script = CRASHING.format(then=then)
    child = subprocess.Popen([sys.executable, "-c", script], cwd=directory)
    ended = os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    assert child.wait() == -signal.SIGABRT
    assert ended is not None
    return ended.si_code == os.CLD_DUMPED


@contextmanager
def run_target_process(mode: str) -> Iterator[int]:
    """Run a process as the user `nobody`, with a secret in its environment for the test to try to
    steal.
    """
    child = subprocess.Popen(
        [sys.executable, "-c", HOLDING, mode], stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        text=True, env={"CANARY": "1"},
    )  # fmt: skip
    with child:
        assert child.stdout is not None
        # A warning about memory locks may come first.
        while (line := child.stdout.readline()) != "ready\n":
            assert line, "it ended"
        yield child.pid


def read_as_nobody(pid: int) -> subprocess.CompletedProcess[str]:
    """Read a process's environment from another process of the same uid, without capabilities."""
    command = [sys.executable, "-c", READING, str(pid)]
    return subprocess.run(command, capture_output=True, text=True, check=False)
