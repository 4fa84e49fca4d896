"""Health and on-change commands share a pid namespace with the program, and can signal it."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from strongroom.agent.host import processes
from strongroom.agent.host.processes import find_running, programs_of
from strongroom.agent.programs.commands.service_command import ServiceCommands
from strongroom.cluster.host.system_calls import send_pidfd_signal
from tests.harness.clusters.running import TIMEOUT_S
from tests.harness.components.node import (
    PYTHON,
    Node,
    running_node,
    start_agent_command,
    wait_for_exit,
    wait_until_closed,
)
from tests.harness.host.mounts import reachable_directory

pytestmark = pytest.mark.needs_root

SERVER = """
import signal
import os
signal.signal(signal.SIGHUP, lambda *_: os.write(1, b"reloaded\\n"))
print("ready", flush=True)
while True:
    signal.pause()
"""
LEAVES_A_DAEMON = "setsid sh -c 'setsid sleep 3617 & exec sleep 3617' & sleep 0.2"


@pytest.fixture
def shared() -> Iterator[Path]:
    with reachable_directory() as directory:
        directory.chmod(0o777)
        yield directory


@pytest.fixture
async def node(shared: Path) -> AsyncIterator[Node]:
    async with running_node(shared) as running:
        yield running


@pytest.fixture
async def server(node: Node) -> AsyncIterator[asyncio.subprocess.Process]:
    process = await node.start_exec("red", PYTHON, "-I", "-c", SERVER)
    assert process.stdout is not None
    assert await process.stdout.readline() == b"ready\n"
    yield process
    if process.returncode is None:
        process.kill()
    await process.communicate()


async def run(node: Node, *command: str, timeout_s: float = 60.0) -> int:
    """Run a command for a service, in the way that the agent runs health and on-change commands."""
    with closing(ServiceCommands(node.run_directory)) as commands:
        return await commands.run(node.ids["red"], "red", command, timeout_s)


def find_sleep_processes() -> list[str]:
    found = []
    for process in Path("/proc").iterdir():
        if process.name.isdigit():
            try:
                if b"\x003617\x00" in (process / "cmdline").read_bytes():
                    found.append(process.name)
            except OSError:
                pass
    return found


async def test_command_started_by_agent_can_signal_the_service_program_by_pid(
    node: Node, server: asyncio.subprocess.Process
) -> None:
    """A reload command such as `nginx -s reload` signals the pid from a pid file. That pid is valid
    only in the program's pid namespace, so the agent must run the command there.
    """
    assert await run(node, "sh", "-c", "kill -HUP 2") == 0
    assert server.stdout is not None
    assert await server.stdout.readline() == b"reloaded\n"


async def test_command_started_by_agent_can_read_command_line_of_service_program(
    node: Node, server: asyncio.subprocess.Process
) -> None:
    assert await run(node, "grep", "-q", "reloaded", "/proc/2/cmdline") == 0


@pytest.mark.threat("T-77")
@pytest.mark.usefixtures("server")
async def test_command_started_by_agent_cannot_read_memory_of_service_program(node: Node) -> None:
    """The right to change a service's commands must not give access to its program's memory."""
    for file in ("environ", "mem"):
        assert await run(node, "sh", "-c", f"exec 3</proc/2/{file}") != 0


async def test_command_started_by_agent_can_move_files_between_directories(
    node: Node, server: asyncio.subprocess.Process, shared: Path
) -> None:
    (shared / "f").touch()
    (shared / "a").mkdir()
    for path in (shared / "f", shared / "a"):
        os.chown(path, node.uids["red"], -1)
    script = "import os, sys; os.chdir(sys.argv[1]); os.rename('f', 'a/f')"
    assert await run(node, PYTHON, "-I", "-c", script, str(shared)) == 0
    assert (shared / "a/f").exists()
    assert server.returncode is None


@pytest.mark.threat("T-57")
async def test_health_or_reload_command_leaves_no_background_processes_behind(
    node: Node, server: asyncio.subprocess.Process
) -> None:
    """A health or on-change command runs in the pid namespace of the service's program. That
    namespace outlives the command, so background processes would pile up unless the agent killed
    them.
    """
    assert await run(node, "sh", "-c", LEAVES_A_DAEMON) == 0
    assert find_sleep_processes() == []
    with pytest.raises(TimeoutError):
        await run(node, "sh", "-c", f"{LEAVES_A_DAEMON}; sleep 3617", timeout_s=1.5)
    assert find_sleep_processes() == []
    assert server.returncode is None


async def test_liveness_check_of_a_program_with_known_pid_does_not_scan_all_processes(
    node: Node, server: asyncio.subprocess.Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    device, uid = (node.mounts_root / "red").stat().st_dev, node.uids["red"]
    # A process that has the pid of the last one is no program for that reason.
    found = find_running(device, uid, Path(f"/proc/{os.getpid()}"))
    assert found is not None
    assert b"reloaded" in (found / "cmdline").read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr(processes, "_list_processes", lambda _: pytest.fail("it has searched"))
        assert find_running(device, uid, found) == found
    assert find_running((node.mounts_root / "blue").stat().st_dev, uid, found) is None
    server.terminate()
    await wait_until_closed(server)
    assert find_running(device, uid, found) is None


@pytest.mark.parametrize("flag", ["--reuid", "--ruid"])
async def test_agent_finds_main_process_of_daemon_not_started_through_agent_exec(
    node: Node, flag: str
):
    """A systemd unit can bind-mount its secrets instead of using `strongroom-agent exec`. The agent
    must still find the daemon, to signal it when a secret changes.

    It searches by real uid, so that it also finds setuid programs.
    """
    uid, files = node.uids["red"], node.mounts_root / "red"
    forks = f"import os; os.fork()\n{SERVER}"
    binds = f"mkdir -p /run/secrets; mount --bind {files} /run/secrets"
    unit = f'{binds}; exec setpriv {flag} {uid} "$@"'
    command = ["unshare", "--mount", "sh", "-c", unit, "sh", PYTHON, "-I", "-c", forks]
    daemon = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    assert daemon.stdout is not None
    try:
        for _ in range(2):
            assert await daemon.stdout.readline() == b"ready\n"
        assert find_running(files.stat().st_dev, uid, None) == Path(f"/proc/{daemon.pid}")
        found = 0
        for program in programs_of(files.stat().st_dev, uid):
            found += 1
            assert program.own_namespace is False
            assert program.handles(signal.SIGHUP) is True
            send_pidfd_signal(program.pidfd, signal.SIGHUP)
        assert found == 1
        assert await daemon.stdout.readline() == b"reloaded\n"
    finally:
        for child in Path(f"/proc/{daemon.pid}/task/{daemon.pid}/children").read_text().split():
            os.kill(int(child), signal.SIGKILL)
        daemon.kill()
        await wait_until_closed(daemon)


async def test_program_in_sigwait_is_detected_as_handling_signal(node: Node) -> None:
    """The agent sends a reload signal only to programs that handle it. While a program waits in
    `sigwait`, /proc shows the signal as neither caught nor blocked, so the agent could wrongly skip
    that program.
    """
    script = (
        "import signal\nwanted = {signal.SIGHUP}\n"
        "signal.pthread_sigmask(signal.SIG_BLOCK, wanted)\n"
        "print('ready', flush=True)\nsignal.sigwait(wanted)\nprint('reloaded', flush=True)"
    )
    arguments = ["exec", "--run-dir", str(node.run_directory), "--service", "red"]
    waiting = await start_agent_command(*arguments, "--", PYTHON, "-I", "-c", script)
    assert waiting.stdout is not None
    assert await waiting.stdout.readline() == b"ready\n"
    device, uid = (node.mounts_root / "red").stat().st_dev, node.uids["red"]
    async with asyncio.timeout(TIMEOUT_S):
        await asyncio.sleep(0.1)  # until it waits: before that the signal is blocked for all to see
        for program in programs_of(device, uid):
            assert program.handles(signal.SIGHUP)
            send_pidfd_signal(program.pidfd, signal.SIGHUP)
        assert await waiting.stdout.readline() == b"reloaded\n"
        assert await wait_until_closed(waiting) == 0


async def test_one_off_job_is_not_mistaken_for_the_main_process_of_a_service(node: Node):
    arguments = ["exec", "--run-dir", str(node.run_directory), "--service", "red", "--job"]
    job = await start_agent_command(*arguments, "--", "sh", "-c", "echo ready; read line")
    assert job.stdout is not None
    assert await job.stdout.readline() == b"ready\n"
    device = (node.mounts_root / "red").stat().st_dev
    assert [program.pidfd for program in programs_of(device, node.uids["red"])] == []
    assert (await wait_for_exit(job, b"\n")).code == 0
