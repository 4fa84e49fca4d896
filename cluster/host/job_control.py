"""Makes shell job control (Ctrl-C, Ctrl-Z, `fg`) work through a wrapper process.

`strongroom-agent exec` and `strongroom dev` are such wrappers around a child program. A wrapper
blocks all signals and forwards them to the child. The wrapper suspends itself only when the child
has been suspended, so the shell sees the child's state.

This module requires Linux and uses only the standard library. Source: docs/design/exec.md.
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
"""The `si_code` of a signal that the kernel sent, for example after Ctrl-C (SI_KERNEL).

`si_code` is the field that gives a signal's origin. Smaller positive codes report events of child
processes and file descriptors. Source: sigaction(2).
"""
_SENT_FOR_DESCRIPTOR: Final = -5
"""The `si_code` of a signal that announces activity on a file descriptor (SI_SIGIO).

The wrapper receives SIGCHLD whenever data arrives on its `StopReports` pipe. This `si_code` shows
that the pipe caused the signal, and not a child process.
"""
INTERRUPTED: Final = 128 + signal.SIGINT
_STOPPING: Final = frozenset({signal.SIGTSTP, signal.SIGTTIN, signal.SIGTTOU})
_TO_FOREGROUND: Final = _STOPPING | {signal.SIGINT, signal.SIGQUIT, signal.SIGWINCH}
_SHELLS: Final = frozenset({"bash", "busybox", "dash", "fish", "zsh"})
_PIPE_BYTES: Final = 65_536


def should_forward(number: int, code: int, sender: int) -> bool:
    """Return whether a wrapper process should forward signal `number` to its child program.

    Signals that concern only the wrapper are not forwarded. Neither are signals that the child has
    already received from the terminal. `code` and `sender` are the signal's `si_code` and `si_pid`.
    """
    if code != SENT_BY_KERNEL:
        return code <= 0 and code != _SENT_FOR_DESCRIPTOR and sender != os.getpid()
    # A terminal signals the whole process group, but tells only the session's leader of a hangup.
    if number in {signal.SIGHUP, signal.SIGCONT}:
        return os.getsid(0) == os.getpid()
    return number not in _TO_FOREGROUND


def suspend(number: int, reports: int | None = None) -> None:
    """Suspend this wrapper process because its child was suspended. Return on SIGCONT.

    `number` is the signal that stopped the child; 0 does nothing. `reports` is the read end of a
    `StopReports` pipe. An unread report cancels the suspension, because the child may be running
    again.

    The wrapper never uses SIGSTOP, which would suspend it even with no shell to resume it. If
    SIGSTOP stopped the child, the wrapper uses SIGTSTP instead, but only on a terminal.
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
    """A pipe that notifies a wrapper process when the wrapped program is suspended or resumed."""

    def __init__(self) -> None:
        self.reader, self.writer = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        # The kernel signals each report, and the writer's end, to this process (fcntl(2)).
        fcntl.fcntl(self.reader, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(self.reader, fcntl.F_SETSIG, signal.SIGCHLD)
        fcntl.fcntl(self.reader, fcntl.F_SETFL, os.O_NONBLOCK | os.O_ASYNC)

    def send(self, number: int) -> None:
        """Report that the wrapped program was suspended or resumed.

        `number` is the signal that suspended the program, or 0 if it has resumed.
        """
        with suppress(OSError):
            os.write(self.writer, bytes([number]))

    def follow(self) -> None:
        """If the reports show that the wrapped program is suspended, suspend this process too.

        The call blocks until this process is resumed. Close `self.writer` in this process first.
        """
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
    """Return whether this process was started by a shell, directly or through `sudo`.

    After Ctrl-C, the parent should see exit status 130. A shell reports that status when SIGINT
    kills a process. Under any other parent, this process must call `exit(130)` itself.
    """
    process = Path("/proc", str(os.getppid()))
    try:
        while (name := (process / "exe").readlink().name) == "sudo":  # it dies as its child does
            parent = (process / "stat").read_text().rpartition(")")[2].split()[1]
            process = process.with_name(parent)
    except OSError:
        return False
    return name in _SHELLS


def die_of_interrupt() -> None:
    """Terminate this process with SIGINT, so that a calling shell script stops too.

    If the process exited normally after Ctrl-C, the shell would continue with the next command.
    """
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.raise_signal(signal.SIGINT)
    _deliver(signal.SIGINT)
