"""Lets a process that stands between a shell and a program behave like that program.

`exec` and `dev` block all signals and forward them. They stop only when the program has stopped,
so the shell sees the program's state. Linux and standard library only. Source: docs/design/exec.md.
"""

import fcntl
import os
import select
import signal
from contextlib import suppress
from pathlib import Path
from typing import Final

CATCHABLE: Final = frozenset(signal.valid_signals() - {signal.SIGKILL, signal.SIGSTOP})
SENT_BY_KERNEL: Final = 0x80
"""SI_KERNEL, the `si_code` of a signal from the kernel.

Smaller positive codes are events of children and descriptors (sigaction(2)).
"""
_SENT_FOR_DESCRIPTOR: Final = -5
"""SI_SIGIO, the `si_code` of a descriptor's event that is delivered as SIGCHLD."""
INTERRUPTED: Final = 128 + signal.SIGINT
_STOPPING: Final = frozenset({signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU})
_TO_FOREGROUND: Final = _STOPPING | {signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH}
_SHELLS: Final = frozenset({"bash", "busybox", "dash", "fish", "zsh"})
_PIPE_BYTES: Final = 65_536


def should_forward(number: int, code: int, sender: int) -> bool:
    """Return whether a signal is meant for the program, and has not reached it already."""
    if code != SENT_BY_KERNEL:
        return code <= 0 and code != _SENT_FOR_DESCRIPTOR and sender != os.getpid()
    # A terminal signals the whole process group, but tells only the session's leader of a hangup.
    if number in {signal.SIGHUP, signal.SIGCONT}:
        return os.getsid(0) == os.getpid()
    return number not in _TO_FOREGROUND


def suspend(number: int, reports: int | None = None) -> None:
    """Stop this process with the signal that stopped the program, until SIGCONT arrives.

    A `number` of 0 does nothing.

    It never uses SIGSTOP: the kernel ignores the other three where no shell could continue the job.
    `reports`: a descriptor that is readable if the program's state has changed again.
    """
    if number == signal.SIGSTOP and os.isatty(0):
        number = signal.SIGTSTP  # editors react to Ctrl-Z that way
    if number in _STOPPING and signal.SIGCONT not in signal.sigpending():
        # From here on, SIGCONT cancels the pending stop, so no later report is missed.
        signal.raise_signal(number)
        if reports is not None and select.select([reports], [], [], 0)[0]:
            signal.raise_signal(signal.SIGCONT)
        _deliver(number)


def _deliver(number: int) -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {number})
    signal.pthread_sigmask(signal.SIG_BLOCK, {number})


class StopReports:
    """A pipe that reports to the outer supervisor when the program stops or continues."""

    def __init__(self) -> None:
        self.reader, self.writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        # The kernel signals each report, and the writer's end, to this process (fcntl(2)).
        fcntl.fcntl(self.reader, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(self.reader, fcntl.F_SETSIG, signal.SIGCHLD)
        fcntl.fcntl(self.reader, fcntl.F_SETFL, os.O_NONBLOCK | os.O_ASYNC)

    def send(self, number: int) -> None:
        """Report the signal that has stopped the program, or 0 when it runs again."""
        with suppress(OSError):
            os.write(self.writer, bytes([number]))

    def follow(self) -> None:
        """Suspend this process for as long as the program is stopped. Close `writer` first."""
        # A stop would discard a SIGCONT that is still to be forwarded.
        with suppress(BlockingIOError):
            while signal.SIGCONT not in signal.sigpending():
                reports = os.read(self.reader, _PIPE_BYTES)
                if not reports:
                    return
                fcntl.fcntl(self.reader, fcntl.F_SETSIG, signal.SIGCONT)
                suspend(reports[-1], self.reader)
                fcntl.fcntl(self.reader, fcntl.F_SETSIG, signal.SIGCHLD)


def is_called_by_shell() -> bool:
    """Return whether the caller is a shell, for which a death by SIGINT is exit status 130."""
    process = Path("/proc", str(os.getppid()))
    try:
        while (name := (process / "exe").readlink().name) == "sudo":  # it dies as its child does
            parent = (process / "stat").read_text().rpartition(")")[2].split()[1]
            process = process.with_name(parent)
    except OSError:
        return False
    return name in _SHELLS


def die_of_interrupt() -> None:
    """End this process by SIGINT. A shell leaves a loop or a script only after such an end."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.raise_signal(signal.SIGINT)
    _deliver(signal.SIGINT)
