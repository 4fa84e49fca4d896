"""Starts and stops the process that forks the agent's commands, and asks it for supervisors.

That process is a new program and no copy of the agent, so it has none of the agent's values and
keys. It runs only while commands are in use. `agent.cli.forks` is its code, and has the protocol.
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

from strongroom.agent import linux
from strongroom.agent.programs.final_program import default_environment
from strongroom.cluster.host.system_calls import open_pidfd, send_pidfd_signal
from strongroom.cluster.protocol import dev_paths

IDLE_S: Final = 60.0
"""The server is stopped after this time without a command."""
_LIBRARY: Final = str(Path(__file__).parents[3])
"""The directory that contains the package."""
_PYTHON_VARIABLES: Final = ("LC_CTYPE", "LD_LIBRARY_PATH")
_DEV_VARIABLES: Final = (dev_paths.VARIABLE, "HOME", "PATH")


class Supervisor:
    """A child of the fork server, which runs one command."""

    def __init__(
        self, pid: int, pidfd: int, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.pid = pid
        self._pidfd = pidfd
        self._reader = reader
        self._writer = writer
        self._code: int | None = None

    def start(self, request: Mapping[str, object]) -> None:
        """Send the supervisor the command to run."""
        self._writer.write(json.dumps(request).encode() + b"\n")

    def is_running(self) -> bool:
        """Return whether the supervisor is still running."""
        poller = select.poll()
        poller.register(self._pidfd, select.POLLIN)
        return not poller.poll(0)

    def kill(self) -> None:
        """Send SIGKILL to the supervisor, unless it has ended."""
        with suppress(ProcessLookupError):
            send_pidfd_signal(self._pidfd, signal.SIGKILL)

    async def wait(self) -> int:
        """Wait for the supervisor's end, and return its exit code; negative for a signal."""
        if self._code is None:
            code = await _read_number(self._reader)
            # Without a code the server has died, and the kernel then kills its supervisors.
            self._code = -signal.SIGKILL if code is None else code
        return self._code


class ForkServer:
    """The agent's side of the fork server. Starts it on demand, also after it was killed."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._socket: socket.socket | None = None
        self._users = 0
        self._idle_timer: asyncio.TimerHandle | None = None

    @asynccontextmanager
    async def fork(self) -> AsyncIterator[Supervisor]:
        """Yield a new supervisor, which waits for its command. Raises OSError."""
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
        """Stop the server, and with it all commands."""
        if self._socket is not None:
            self._socket.close()
        if self._process is not None:
            self._process.kill()
            self._process.wait()
        self._socket = self._process = None

    def _connect(self) -> socket.socket:
        """Return the socket of a running server."""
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
    """Return only what commands need, because the agent's environment may contain credentials."""
    return default_environment(os.environ, (*_PYTHON_VARIABLES, *_DEV_VARIABLES))


async def _read_number(reader: asyncio.StreamReader) -> int | None:
    """Return the server's next number; None if it has closed the connection."""
    with suppress(ConnectionError):
        if line := await reader.readline():
            return int(line)
    return None
