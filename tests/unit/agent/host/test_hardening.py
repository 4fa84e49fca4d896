"""Hardening: the agent's memory stays out of dumps, debuggers and swap, as far as permitted."""

import json
import subprocess
import sys

import pytest

SCRIPT = """
import json, os, resource, sys
from strongroom.agent.host.hardening import harden_process
from tests.harness.host.system_calls import MLOCKALL, fake_results
if sys.argv[1] == "restricted":
    resource.setrlimit(resource.RLIMIT_MEMLOCK, (65_536, 65_536))
    os.setresuid(65_534, 65_534, 65_534)
    # With a higher limit mlockall succeeds, and later allocations fail.
    fake_results({MLOCKALL: 0})
checks = {check.name: check.strength for check in harden_process()}
status = open("/proc/self/status").read()
locked = int(status.split("VmLck:")[1].split()[0])
print(json.dumps([checks, resource.getrlimit(resource.RLIMIT_CORE), locked > 0]))
"""


@pytest.mark.parametrize(
    ("mode", "lock", "is_locked"), [("free", "secure", True), ("restricted", "weak", False)]
)
@pytest.mark.needs_root
def test_hardening_locks_memory_if_permitted_and_otherwise_reports_weak_protection(
    mode: str, lock: str, is_locked: bool
) -> None:
    command = [sys.executable, "-c", SCRIPT, mode]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    checks, core, locked = json.loads(done.stdout)
    assert checks == {"core dumps": "secure", "memory lock": lock}
    assert core[0] == 0
    assert core[1] in (0, 1)
    assert locked is is_locked


def test_agent_may_open_as_many_files_as_its_hard_limit_permits() -> None:
    """The agent needs two file descriptors for each service. It raises its soft limit, because the
    usual 1,024 would restrict a node to about 500 services.
    """
    script = (
        "import resource\n"
        "from strongroom.agent.host.hardening import harden_process\n"
        "resource.setrlimit(resource.RLIMIT_NOFILE, (40, 4000))\n"
        "harden_process()\n"
        "print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])\n"
    )
    command = [sys.executable, "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout == "4000\n"


@pytest.mark.threat("T-29")
@pytest.mark.control("T-29", without="agent/host/hardening.py::harden_process")
@pytest.mark.needs_root
def test_hardened_process_cannot_be_read_by_its_own_uid() -> None:
    """The agent marks its process as non-dumpable, so that other processes of the same user cannot
    read its memory. The test checks a visible effect of that flag: /proc/PID/environ becomes owned
    by root.
    """
    script = (
        "import os, sys\n"
        "from strongroom.agent.host import linux\n"
        "from strongroom.agent.host.hardening import harden_process\n"
        "os.setresuid(65534, 65534, 65534)\n"
        "linux.prctl(linux.PR_SET_DUMPABLE, 1)\n"
        "print(os.stat('/proc/self/environ').st_uid)\n"
        "harden_process()\n"
        "print(os.stat('/proc/self/environ').st_uid)\n"
    )
    command = [sys.executable, "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    before, after = done.stdout.split()
    assert before == "65534"
    assert after == "0"
