"""Waits for a child process, forwards signals to it, and runs periodic checks (`Watch`).

Signals are read from a signalfd. `signal.sigtimedwait` is unsuitable, because it returns
uninitialised memory if the process was suspended for longer than the timeout. Standard library
only.
"""

import os
import select
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final

from strongroom.agent.host import linux
from strongroom.agent.programs.launch import Watch
from strongroom.cluster.host import job_control

WAITED: Final = job_control.CATCHABLE
GRACE_S: Final = 10.0
"""The time between SIGTERM and SIGKILL for processes that remain after a program exits."""

Readers = Mapping[int, Callable[[], None]]
"""Maps each file descriptor to a callback that reads from it without blocking."""


class Interrupted(KeyboardInterrupt):
    """Ctrl-C has ended the program."""


def supervise(
    child: int,
    watches: Sequence[Watch] = (),
    readers: Readers | None = None,
    mount_table: int | None = None,
) -> int:
    """Forward signals to `child` until it exits, and return its shell-style exit code.

    Raises Interrupted if Ctrl-C ended the child. Block the signals in `WAITED` before forking the
    child.

    - `watches` are checks to run periodically. They can pause while nothing changes.
    - `readers` maps file descriptors to callbacks, which run when there is input.
    - `mount_table` is a descriptor of /proc/PID/mountinfo. It wakes paused checks when a mount
      changes.
    """
    supervisor = _Supervisor(child, watches, job_control.suspend)
    code = supervisor.run(readers or {}, mount_table)
    if code == job_control.INTERRUPTED and signal.SIGINT in supervisor.not_forwarded:
        raise Interrupted
    return code


def supervise_as_init(child: int, report_stop: Callable[[int], None]) -> int:
    """Supervise `child` from a namespace's pid 1, and return the child's exit code.

    When Ctrl-Z suspends the child, a supervisor normally suspends itself too. Pid 1 cannot do that,
    so it calls `report_stop(signal_number)` instead. It calls `report_stop(0)` when the child
    resumes.

    When pid 1 exits, the kernel kills all other processes in the namespace.
    """
    supervisor = _Supervisor(child, (), report_stop)
    code = supervisor.run({})
    if signal.SIGTERM in supervisor.forwarded and os.getpid() == 1:
        report_stop(0)
        _terminate_namespace()
    return code


def _terminate_namespace() -> None:
    """Send SIGTERM to all other processes in this pid namespace, and wait up to `GRACE_S`.

    This is needed because npm and shells do not forward SIGTERM to their children.
    """
    deadline_s = _now_s() + GRACE_S
    with suppress(ProcessLookupError, ChildProcessError):
        os.kill(-1, signal.SIGTERM)
        while (left_s := deadline_s - _now_s()) > 0:
            if os.waitpid(-1, os.WNOHANG)[0] == 0:
                signal.sigtimedwait({signal.SIGCHLD}, left_s)


class _Supervisor:
    """The loop that waits for one child process and forwards signals to it.

    `on_stop` is called with the signal number when the child is suspended, and with 0 when the
    child resumes.
    """

    def __init__(
        self, child: int, watches: Sequence[Watch], on_stop: Callable[[int], None]
    ) -> None:
        self.forwarded: set[int] = set()
        self.not_forwarded: set[int] = set()
        self._child = child
        self._on_stop = on_stop
        self._due_s = {watch: _now_s() + watch.period_s for watch in watches}
        self._idle: set[Watch] = set()

    def run(self, readers: Readers, mount_table: int | None = None) -> int:
        with linux.closing(linux.open_signals(WAITED)) as signals:
            poller = select.poll()
            for descriptor in (signals, *readers):
                poller.register(descriptor, select.POLLIN)
            if mount_table is not None:
                poller.register(mount_table, select.POLLPRI)
            code = None
            while code is None:
                for descriptor, events in poller.poll(self._run_watches()):
                    self._wake_watches()
                    if events & select.POLLHUP:
                        poller.unregister(descriptor)
                self._forward(signals)
                code = self._check_child()
                for read in readers.values():
                    read()
            self._receive(signals)  # the signal that ended the child may still be pending here
            return code

    def _run_watches(self) -> float | None:
        """Run the periodic checks that are due; return the milliseconds until the next check.

        Return None if no check is scheduled.
        """
        for watch, due_s in self._due_s.items():
            if watch not in self._idle and due_s <= _now_s():
                watch.look(self._child)
                self._due_s[watch] = _now_s() + watch.period_s
                if watch.is_idle:
                    self._idle.add(watch)
        pending_s = [due_s for watch, due_s in self._due_s.items() if watch not in self._idle]
        return max(0, min(pending_s) - _now_s()) * 1000 if pending_s else None

    def _wake_watches(self) -> None:
        """Resume the paused periodic checks on their original schedule.

        Running them immediately would be too early, because the agent is still writing the new
        files. The checks would find no change, and then wait a whole period.
        """
        now_s = _now_s()
        for watch in self._idle:
            self._due_s[watch] = now_s + (self._due_s[watch] - now_s) % watch.period_s
        self._idle.clear()

    def _forward(self, signals: int) -> None:
        for number in self._receive(signals):
            with suppress(ProcessLookupError):
                os.kill(self._child, number)

    def _receive(self, signals: int) -> list[int]:
        """Read the signalfd `signals`, and return the signals to forward to the child."""
        for_child = []
        for number, code, sender in linux.read_signals(signals):
            self._wake_watches()  # the signal may have come after `poll` timed out
            for watch in self._due_s:
                watch.note_signal(number)
            if job_control.should_forward(number, code, sender):
                for_child.append(number)
            else:
                self.not_forwarded.add(number)
        self.forwarded.update(for_child)
        return for_child

    def _check_child(self) -> int | None:
        """Return the child's exit code if it has ended."""
        status = reap(self._child, os.WUNTRACED | os.WCONTINUED)
        if status is None:
            return None
        if os.WIFEXITED(status) or os.WIFSIGNALED(status):
            return exit_code(status)
        self._on_stop(os.WSTOPSIG(status) if os.WIFSTOPPED(status) else 0)
        return None


def exit_code(status: int) -> int:
    """Return a shell's exit code for a status of waitpid."""
    code = os.waitstatus_to_exitcode(status)
    return code if code >= 0 else 128 - code


def reap(child: int, options: int = 0) -> int | None:
    """Reap all children that have exited, including adopted orphans, without blocking.

    Return the `waitpid` status of the process `child`, or None if it has nothing to report.
    `options` are extra flags for `waitpid`.
    """
    result = None
    with suppress(ChildProcessError):
        while True:
            pid, status = os.waitpid(-1, os.WNOHANG | options)
            if pid == 0:
                break
            if pid == child:
                result = status
    return result


def _now_s() -> float:
    return time.monotonic()  # noqa: TID251  # only for timeouts; `cluster.host.system` loads slowly
