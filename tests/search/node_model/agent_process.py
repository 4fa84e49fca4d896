"""Runs the real agent in a child process, where it handles one event at a time on request.

Only the agent's clock, random source and connections to managers are faked. While the agent waits
for the next event, it serves its local sockets as usual.
"""

import asyncio
import mmap
import os
import signal
import sys
import traceback
from dataclasses import dataclass, field
from multiprocessing.connection import Connection
from pathlib import Path
from types import FrameType
from typing import Any, Final
from unittest import mock

from strongroom.agent import main
from strongroom.agent.cli.features import load_features
from strongroom.agent.config import AgentConfig
from strongroom.agent.host import linux
from strongroom.agent.session.client import Event, ManagerConnections
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import wire
from tests.harness.fakes.entropy import SeededEntropy

_FEATURES: Final = load_features()
_WITHOUT_EFFECT: Final = (
    *("stat", "lstat", "fstat", "list", "scandir", "read", "access", "get", "sysconf"),
    *("urandom", "fspath", "_path", "open", "close", "fsync", "major", "minor"),
)
"""The name prefixes of system calls that have no effect visible to the test.

The test simulates a crash by killing the agent just before a system call. It skips these calls,
because a crash before them looks the same as a crash after them.
"""
_MOUNT_CALLS: Final = {
    function.__code__ for function in (linux.attach_mount, linux.clone_mount, linux.unmount)
}


class SharedClock(Clock):
    """A clock that is shared with forked processes, and moves only when `advance` is called."""

    def __init__(self) -> None:
        self._seconds = memoryview(mmap.mmap(-1, 8)).cast("d")

    def advance(self, seconds: float) -> None:
        self._seconds[0] += seconds

    def monotonic_s(self) -> float:
        return 1_000.0 + self._seconds[0]

    def boottime_s(self) -> float:
        return 5_000.0 + self._seconds[0]


@dataclass
class Turn:
    """What the agent did on the network while it handled one event."""

    sent: list[tuple[int, wire.FromAgent]] = field(default_factory=list)
    closed: list[int] = field(default_factory=list)
    opened_after_s: list[float] = field(default_factory=list)
    calls_left: int = 0
    failure: str = ""


class _Countdown:
    """Counts system calls, and kills the current process just before a chosen call.

    It uses SIGKILL, so that no cleanup code runs.
    """

    calls_left = 0

    def start(self, calls: int) -> None:
        self.calls_left = calls
        sys.setprofile(self._count if calls else None)

    def _count(self, frame: FrameType, event: str, function: Any) -> None:
        if event == "c_call":
            is_system_call = function.__module__ in {"posix", "fcntl"}
            self.calls_left -= is_system_call and not function.__name__.startswith(_WITHOUT_EFFECT)
        elif event == "call":
            self.calls_left -= frame.f_code in _MOUNT_CALLS
        if not self.calls_left:
            os.kill(os.getpid(), signal.SIGKILL)


class _PipeConnections(ManagerConnections):
    def __init__(self, pipe: Connection, countdown: _Countdown, *arguments: Any) -> None:
        super().__init__(*arguments)
        self._pipe, self._countdown, self._done = pipe, countdown, Turn()

    def open(self, delay_s: float = 0.0) -> None:
        self._done.opened_after_s.append(delay_s)

    async def send(self, connection: int, message: wire.FromAgent) -> None:
        self._done.sent.append((connection, message))

    async def close(self, connection: int) -> None:
        self._done.closed.append(connection)

    async def next_event(self, _within_s: float) -> Event | None:
        done, self._done = self._done, Turn()
        done.calls_left = self._countdown.calls_left
        sys.setprofile(None)
        self._pipe.send(done)
        loop, readable = asyncio.get_running_loop(), asyncio.Event()
        loop.add_reader(self._pipe, readable.set)
        await readable.wait()
        loop.remove_reader(self._pipe)
        event, calls = self._pipe.recv()
        self._countdown.start(calls)
        return event


def serve(config: AgentConfig, clock: Clock, calls: int, pipe: Connection) -> None:
    """Run the agent, and feed it the events that the test sends through `pipe`.

    `calls` schedules a crash: with 3, the agent dies just before its third system call. With 0, it
    does not crash. Calls listed in `_WITHOUT_EFFECT` are not counted.
    """
    os.umask(0o077)  # as under its unit
    countdown = _Countdown()
    loop = asyncio.SelectorEventLoop()
    with (
        mock.patch.object(loop, "time", clock.monotonic_s),
        mock.patch.object(
            main, "ManagerConnections", lambda *given: _PipeConnections(pipe, countdown, *given)
        ),
    ):
        agent = main.Agent(config, clock, SeededEntropy(), features=_FEATURES)
        countdown.start(calls)
        try:
            loop.run_until_complete(agent.run(asyncio.Event()))
        except Exception:  # noqa: BLE001  # it is the verdict
            sys.setprofile(None)
            pipe.send(Turn(failure=traceback.format_exc(-8)))


def waits_for_file(pid: int) -> bool:
    """Return whether `/proc/locks` shows that process `pid` waits for a file lock or lease.

    See proc_locks(5).
    """
    rows = (line.split() for line in Path("/proc/locks").read_text().splitlines())
    return any(row[1] == "->" and row[5] == str(pid) for row in rows)
