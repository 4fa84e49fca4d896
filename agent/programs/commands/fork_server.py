"""Controls the fork server, a helper process that runs health checks and on-change commands.

The fork server is started as a fresh Python process, so its memory contains none of the agent's
secrets or keys. It is stopped when idle. Its code and protocol are in `agent.cli.forks`.
"""

import asyncio
import errno
import json
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import Final

from strongroom.agent.host import linux
from strongroom.agent.programs.final_program import default_environment
from strongroom.cluster.host.system_calls import open_pidfd, send_pidfd_signal
from strongroom.cluster.protocol import dev_paths

IDLE_S: Final = 60.0
"""How long the fork server may be idle before the agent stops it."""
_LIBRARY: Final = str(Path(__file__).parents[4])
"""The directory that contains the `strongroom` package."""
_PYTHON_VARIABLES: Final = ("LC_CTYPE", "LD_LIBRARY_PATH")
_DEV_VARIABLES: Final = (dev_paths.VARIABLE, "HOME", "PATH")


class Supervisor:
    """A handle for the forked process that runs one health check or on-change command."""

    def __init__(
        self, pid: int, pidfd: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.pid = pid
        self._pidfd = pidfd
        self._reader = reader
        self._writer = writer
        self._code: int | None = None

    def start(self, request: Mapping[str, object]) -> None:
        """Tell the forked process which command to run, and for which service."""
        self._writer.write(json.dumps(request).encode() + b"\n")

    def is_running(self) -> bool:
        """Return whether the process that supervises the command is still running."""
        poller = select.poll()
        poller.register(self._pidfd, select.POLLIN)
        return not poller.poll(0)

    def kill(self) -> None:
        """Send SIGKILL to the process that supervises the command, if it is still running."""
        with suppress(ProcessLookupError):
            send_pidfd_signal(self._pidfd, signal.SIGKILL)

    async def wait(self) -> int:
        """Wait for the command to finish, and return its exit code (-N if killed by signal N)."""
        if self._code is None:
            code = await _read_number(self._reader)
            # Without a code the server has died, and the kernel then kills its supervisors.
            self._code = -signal.SIGKILL if code is None else code
        return self._code


class ForkServer:
    """A client for the helper process that forks health checks and on-change commands.

    The helper process is started on demand, and started again if it has died.
    """

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._socket: socket.socket | None = None
        self._users = 0
        self._idle_timer: asyncio.TimerHandle | None = None

    @asynccontextmanager
    async def fork(self) -> AsyncIterator[Supervisor]:
        """Have the fork server create a process for one command, and yield a handle for it.

        The process waits until `Supervisor.start` sends the command. Raises OSError.
        """
        with ExitStack() as stack:
            self._acquire()
            stack.callback(self._release)
            own, passed = socket.socketpair()
            stack.enter_context(own)
            with passed:
                socket.send_fds(self._connect(), [b"."], [passed.fileno()])
            reader, writer = await asyncio.open_unix_connection(sock=own)
            stack.callback(writer.transport.abort)
            pid = await _read_number(reader)
            if pid is None:
                raise OSError(errno.ECHILD, "the fork server created no process")
            pidfd = stack.enter_context(linux.closing(open_pidfd(pid)))
            yield Supervisor(pid, pidfd, reader, writer)

    def close(self) -> None:
        """Kill the fork server, which also kills all commands that it is running."""
        if self._socket is not None:
            self._socket.close()
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        self._socket = self._process = None

    def _connect(self) -> socket.socket:
        """Return the socket to the fork server, starting the server first if necessary."""
        if self._socket is None or self._process is None or self._process.poll() is not None:
            self.close()
            self._socket, passed = socket.socketpair()
            self._socket.setblocking(False)
            with passed:
                self._process = _start_server(passed)
        return self._socket

    def _acquire(self) -> None:
        self._users += 1
        if self._idle_timer is not None:
            self._idle_timer.cancel()

    def _release(self) -> None:
        self._users -= 1
        if not self._users:
            self._idle_timer = asyncio.get_running_loop().call_later(IDLE_S, self.close)


def _start_server(requests: socket.socket) -> subprocess.Popen[bytes]:
    isolation, environment = "-I", _choose_environment()
    if _LIBRARY in os.environ.get("PYTHONPATH", "").split(os.pathsep):
        # As in the agent's image, where -I would hide the package. No other entry is passed on.
        isolation, environment["PYTHONPATH"] = "-sP", _LIBRARY
    return subprocess.Popen(  # noqa: S603  # our own module
        [sys.executable, isolation, "-m", "strongroom.agent.cli.forks"],
        stdin=requests.fileno(),
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        cwd="/",
        env=environment,
        start_new_session=True,
    )


def _choose_environment() -> dict[str, str]:
    """Return a minimal environment for the fork server.

    The agent's full environment is not passed on, because it may contain credentials.
    """
    return default_environment(os.environ, (*_PYTHON_VARIABLES, *_DEV_VARIABLES))


async def _read_number(reader: asyncio.StreamReader) -> int | None:
    """Read a pid or exit code from the fork server. Return None if the connection is closed."""
    with suppress(ConnectionError):
        if line := await reader.readline():
            return int(line)
    return None
