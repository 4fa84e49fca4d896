"""Tests the agent's messages on kernels that lack a feature, and in user namespaces."""

import asyncio
import errno
import json
import subprocess
import sys
from pathlib import Path

import pytest

from strongroom.cluster.pki.join_token import JoinToken
from tests.harness.clusters.running import SCRIPTS
from tests.harness.components.node import start_agent_command, wait_for_exit
from tests.harness.fakes.entropy import SeededEntropy
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import require_mounting, run_in_private_mounts
from tests.harness.host.other_systems import without_noswap
from tests.harness.host.system_calls import MOUNT_SETATTR

pytestmark = pytest.mark.needs_root

OLD_KERNEL = f"""
import sys
from strongroom.agent.cli.main import main
from tests.harness.host.system_calls import fake_results
fake_results({{{MOUNT_SETATTR}: {errno.ENOSYS}}})
sys.exit(main(sys.argv[1:]))
"""
WITHOUT_SWAPS = """
import os, subprocess, sys
from strongroom.agent.cli.main import main
from strongroom.cluster.features.doctor.machine import machine_checks
real = sys.argv[1]
subprocess.run(["mount", "-t", "proc", "proc", real], check=True)
subprocess.run(["mount", "-t", "tmpfs", "tmpfs", "/proc"], check=True)
for name in os.listdir(real):
    if name not in ("swaps", "sys"):
        os.symlink(f"{real}/{name}", f"/proc/{name}")
print(*(f"{check.name} {check.detail}" for check in machine_checks()), sep="\\n")
sys.exit(main(["doctor"]))
"""

SWAP_ACTIVE = """
import subprocess, sys
from pathlib import Path
from strongroom.agent.mounts.mounts import ServiceMount
from strongroom.cluster.protocol.errors import MountRefused
subprocess.run(["mount", "--bind", sys.argv[1], "/proc/swaps"], check=True)
try:
    ServiceMount.create_kernel(Path(sys.argv[2]), "red", 0, 0, 65536, 16)
except MountRefused as error:
    print(error)
"""
IN_USER_NAMESPACE = ("unshare", "--user", "--map-root-user", "--mount")


async def test_agent_explains_at_startup_that_the_kernel_is_too_old_for_mounting_secrets(
    tmp_path: Path, entropy: SeededEntropy
) -> None:
    """Linux before 5.12 lacks `mount_setattr`, so the agent could create a tmpfs but not give it to
    a service. The agent must say so at startup, instead of failing later with an obscure error.
    """
    require_mounting()
    data = ("--data-dir", str(tmp_path / "data"))
    async with serve_peer(TlsPeer()) as manager:
        token = JoinToken.new(manager.authority.bundle().root_digest(), entropy).format()
        words = ("join", "--manager", manager.join_address, "--name", "n1", *data)
        joined = await wait_for_exit(await start_agent_command(*words), token.encode())
        assert joined.code == 0, joined.stderr
    run = [sys.executable, "-c", OLD_KERNEL, "run", *data, "--run-dir", str(tmp_path / "run")]
    done = await asyncio.to_thread(subprocess.run, run, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "kernel mounts need Linux 5.12" in done.stderr
    assert "--mounts given" in done.stderr
    assert ".py" not in done.stderr, "an unexpected error names source files"


def test_doctor_accepts_kernel_built_without_swap_and_core_dumps(tmp_path: Path) -> None:
    """Some kernels, such as gVisor, have no /proc/swaps or /proc/sys/kernel/core_pattern. The
    `doctor` command must report that as secure, instead of failing on the missing files.
    """
    require_mounting()
    done = run_in_private_mounts(WITHOUT_SWAPS, str(tmp_path))
    lines = [line.split() for line in done.stdout.splitlines()]
    assert ["swap", "none"] in lines, done.stderr
    assert ["secure", "core", "dumps", "this", "kernel", "writes", "none"] in lines
    assert ["secure", "swap", "none"] in lines, done.stderr


def test_host_security_checks_work_when_parent_process_is_outside_pid_namespace() -> None:
    """Under `docker exec`, the parent process is in another pid namespace, so its pid reads as 0.
    The checks must therefore not rely on finding the parent in /proc.
    """
    script = (
        "from strongroom.cluster.features.doctor.machine import machine_checks;"
        "print(*(check.name for check in machine_checks()), sep=',')"
    )
    command = ["unshare", "--pid", "--fork", "--mount-proc", sys.executable, "-c", script]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.stdout == "swap,memory lock,core dumps,clock\n", done.stderr


def test_doctor_command_explains_why_noswap_mount_option_fails_in_user_namespace() -> None:
    """In a rootless container, root has capabilities only within its own user namespace, so the
    kernel refuses a `noswap` tmpfs. `doctor` must give that lack of privilege as the reason.
    """
    doctor = (*IN_USER_NAMESPACE, f"{SCRIPTS}/strongroom-agent", "doctor", "--format", "json")
    command = ["sh", "-c", 'ulimit -l 64; exec "$@"', "sh", *doctor]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    found = {check["name"]: check for check in json.loads(done.stdout)}
    assert "unprivileged tmpfs" in found["tmpfs noswap"]["detail"]
    assert found["memory lock"]["strength"] == "weak"
    assert "CAP_IPC_LOCK" not in found["memory lock"]["detail"]


def test_error_for_refused_noswap_mount_in_user_namespace_quotes_the_kernel(tmp_path: Path) -> None:
    """The kernel refuses a `noswap` tmpfs in a user namespace, so advice to upgrade the kernel
    would not help. The error must advise turning swap off instead.
    """
    swaps = tmp_path / "swaps"
    swaps.write_text("Filename Type Size Used Priority\n/swapfile file 1 0 -2\n")
    words = [*IN_USER_NAMESPACE, sys.executable, "-c", SWAP_ACTIVE, str(swaps), str(tmp_path)]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    assert "unprivileged tmpfs" in done.stdout, done.stderr
    assert "`sudo swapoff -a` and `sudo systemctl mask swap.target`" in done.stdout


SWAP_ALLOWED = """
import sys
from pathlib import Path
from strongroom.agent.mounts.mounts import ServiceMount
root = Path(sys.argv[1])
mount = ServiceMount.create_kernel(root, "red", 0, 0, 65536, 16, allow_swap=True)
mount.publish(())
print(mount.proof.strength, ServiceMount.adopt(root, "red", allow_swap=True).proof.strength)
"""


def test_secret_files_that_can_be_swapped_to_disk_are_reported_as_weakly_protected(tmp_path: Path):
    """The report of weak protection must also survive a restart of the agent."""
    words = [*without_noswap(tmp_path, has_swap=True), sys.executable, "-c", SWAP_ALLOWED]
    done = subprocess.run([*words, tmp_path], capture_output=True, text=True, check=False)
    assert done.stdout.endswith("weak weak\n"), done.stderr
