"""An idle `exec` does not poll its files, and still notices every change."""

import asyncio
import os
import sys
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from unittest.mock import Mock

import pytest

from strongroom.agent.host import linux
from strongroom.agent.mounts.mounts import File
from strongroom.agent.programs import supervision
from strongroom.agent.programs.mount_watch import REPLACED
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.node import running_node, wait_until_closed

TRACED_EXEC = """
import os, sys
from strongroom.agent.cli.main import main
from strongroom.agent.programs import mount_watch, restart

restart.PROBATION_S = 0.0
mount_watch.MountWatch.period_s = 0.7

def trace(frame, event, _):
    if event == "call" and frame.f_code.co_name == "look":
        os.write(2, type(frame.f_locals["self"]).__name__.encode() + b"\\n")

sys.setprofile(trace)
main()
"""
WITHOUT_EVENTS = "import fcntl; fcntl.F_NOTIFY = -1"
"""Python code that makes F_NOTIFY fail with EINVAL, as on a kernel without dnotify."""
PROGRAM = ("sh", "-c", "cat /run/secrets/db; echo; read line")
BOTH = ("--restart-on-change", "--secrets-as-env")


@pytest.fixture
async def node(tmp_path):
    async with running_node(tmp_path) as running:
        yield running


@asynccontextmanager
async def run_traced_exec(node, *flags, prelude=""):
    words = ("exec", f"--run-dir={node.run_directory}", "--service=red", *flags, "--", *PROGRAM)
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), asyncio.subprocess.PIPE)
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", prelude + TRACED_EXEC, *words, cwd="/", **pipes
    )
    try:
        async with asyncio.timeout(60):
            assert await process.stdout.readline() == b"red-value\n"
            yield process
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await wait_until_closed(process)


async def becomes_idle(process, periods=40):
    """Return whether a `strongroom-agent exec` process stops polling its secret files for changes.

    The process logs each check to standard error. It counts as idle if one of the next `periods`
    polling intervals has no check for changed or wiped files.
    """
    await process.stderr.readuntil(b"MountWatch\n")
    for _ in range(periods):
        checks = await process.stderr.readuntil(b"MountWatch\n")
        if b"ChangeWatch" not in checks and b"WipeWatch" not in checks:
            return True
    return False


def publish(node, value):
    node.mounts["red"].publish([File("db", SecretBytes(value))])


async def test_exec_restarts_its_program_when_a_secret_changes_even_if_the_agent_is_down(node):
    async with run_traced_exec(node, *BOTH) as process:
        await node.stop()
        for value in (b"two", b"three"):
            assert await becomes_idle(process)
            publish(node, value)
            assert await process.stdout.readline() == value + b"\n"


async def test_file_change_is_still_detected_after_a_spurious_directory_notification(node):
    async with run_traced_exec(node, "--restart-on-change") as process:
        for value in (b"red-value", b"two"):
            assert await becomes_idle(process)
            publish(node, value)
        assert await process.stdout.readline() == b"two\n"


async def test_exec_polls_files_if_kernel_lacks_directory_notifications(node):
    async with run_traced_exec(node, *BOTH, prelude=WITHOUT_EVENTS) as process:
        assert not await becomes_idle(process, periods=2)
        publish(node, b"two")
        assert await process.stdout.readline() == b"two\n"


def test_paused_file_polling_resumes_on_its_original_schedule(monkeypatch):
    now_s = 0.0
    monkeypatch.setattr(supervision, "_now_s", lambda: now_s)
    supervisor = supervision._Supervisor(0, [Mock(period_s=0.2, is_idle=True)], Mock())
    now_s = 0.2
    assert supervisor._run_watches() is None
    now_s = 100.15
    supervisor._wake_watches()
    assert supervisor._run_watches() == pytest.approx(50)


def end_lease(mount):
    mount.publish([], complete=False)


def mark_incomplete_in_place(mount):
    with (
        linux.opened(mount.path, os.O_PATH) as root,
        linux.closing(linux.clone_mount(root)) as writable,
    ):
        linux.set_mount_attributes(writable, clear=linux.MOUNT_ATTR_RDONLY)
        Path(f"/proc/self/fd/{writable}/..data/..incomplete").touch()


def unmount(mount):
    linux.unmount(str(mount.path), linux.MNT_DETACH)


@pytest.mark.parametrize("take_files", [end_lease, mark_incomplete_in_place, unmount])
async def test_exec_with_secrets_in_environment_variables_exits_when_the_secret_files_are_removed(
    node, take_files
):
    async with run_traced_exec(node, "--secrets-as-env") as process:
        assert await becomes_idle(process)
        take_files(node.mounts["red"])
        assert await process.wait() == REPLACED
