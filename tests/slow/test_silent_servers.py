"""Commands show what they wait for when a server accepts the connection but never responds."""

import contextlib
import os
import pty
import select
import socket
import subprocess
import sys

import pytest

from strongroom.agent.output import TIMED_OUT
from tests.harness.host.mounts import reachable_directory
from tests.unit.cli.fixtures import authority, build_client_context, files, home

__all__ = ["authority", "files", "home"]

TIMEOUT_S = 60
EXEC = "agent exec --service web --run-dir"
NOTICES = {
    "cluster secret ls": "waiting for a manager to respond",
    "cluster status --admin-socket control.sock": "waiting for the manager on this machine",
    "cluster unlock --admin-socket control.sock": "waiting for the manager on this machine",
    "agent get db --socket control.sock": "waiting for the agent",
    f"{EXEC} . --timeout 365d -- true": "waiting for the agent",
    f"{EXEC} absent -- true": "waiting up to 30 s",
}


@pytest.fixture
def frozen():
    """Imitate a hung server: yield a Unix socket that listens but never responds. It is named
    `control.sock`, in a temporary working directory.
    """
    with (
        reachable_directory() as directory,
        contextlib.chdir(directory),
        socket.create_server("control.sock", family=socket.AF_UNIX) as server,
    ):
        server.settimeout(TIMEOUT_S)
        yield server


@contextlib.contextmanager
def start_command(line):
    """Start a Strongroom command with its standard error on a pseudo-terminal. Yield the process
    and the terminal's file descriptor. The first word of `line` selects the agent's CLI or the main
    one.
    """
    package, *words = line.split()
    terminal, stderr = pty.openpty()
    module = "strongroom.agent.cli.main" if package == "agent" else "strongroom"
    command = [sys.executable, "-m", module, *words]
    env = {**os.environ, "TERM": "xterm"}
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=stderr, env=env) as process:
        os.close(stderr)
        process.stdin.write(b"an unlock key")
        process.stdin.close()
        try:
            yield process, terminal
        finally:
            process.kill()
            os.close(terminal)


def read_line(terminal):
    assert select.select([terminal], [], [], TIMEOUT_S)[0]
    return os.read(terminal, 4_096).decode()


@pytest.mark.needs_root
def test_waiting_command_shows_on_the_terminal_what_it_is_waiting_for(frozen, files, authority):
    with contextlib.ExitStack() as stack:
        manager = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        files.save(build_client_context(authority, (f"127.0.0.1:{manager.getsockname()[1]}",)))
        running = {line: stack.enter_context(start_command(line)) for line in NOTICES}
        for line, (_, terminal) in running.items():
            assert NOTICES[line] in read_line(terminal), line


@pytest.mark.needs_root
@pytest.mark.long
def test_exec_waits_for_a_frozen_agent_until_its_timeout(frozen):
    with (
        start_command(f"{EXEC} . --timeout 1h -- true") as (patient, _),
        frozen.accept()[0],
        start_command(f"{EXEC} . --timeout 12s -- true") as (hasty, _),
    ):
        assert hasty.wait(TIMEOUT_S) == TIMED_OUT
        assert patient.poll() is None
