"""Runs an interactive shell, and leaves the terminal usable however that shell ends.

While a shell waits for input, it turns the terminal's echo off and owns the foreground. A shell
that is killed undoes neither, so the user would no longer see what they type.
"""

import os
import signal
import subprocess
import termios
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

_STDIN = 0
_HANG_UP_TIMEOUT_S = 10.0


def run_shell(words: Sequence[str], environment: Mapping[str, str], cwd: Path) -> int:
    """Run a shell until it exits, and return its exit code.

    If a signal interrupts the lab, the shell gets SIGHUP first, so that it can end its own jobs.
    """
    # Ctrl-C is for what runs in the shell. A handler, not SIG_IGN: that one would be inherited.
    before = signal.signal(signal.SIGINT, lambda _number, _frame: None)
    try:
        with _restoring_terminal(), subprocess.Popen(words, env=environment, cwd=cwd) as shell:
            try:
                return shell.wait()
            finally:
                _hang_up(shell)
    finally:
        signal.signal(signal.SIGINT, before)


def _hang_up(shell: subprocess.Popen[bytes]) -> None:
    try:
        shell.send_signal(signal.SIGHUP)
        with suppress(subprocess.TimeoutExpired):
            shell.wait(_HANG_UP_TIMEOUT_S)
    finally:
        shell.kill()
        shell.wait()


@contextmanager
def _restoring_terminal() -> Iterator[None]:
    """Restore the terminal's settings and foreground after the block, if the lab had them."""
    settings = None
    with suppress(OSError, termios.error):  # standard input is no terminal
        if os.tcgetpgrp(_STDIN) == os.getpgrp():
            settings = termios.tcgetattr(_STDIN)
    try:
        yield
    finally:
        if settings is not None:
            # The lab may be in the background now, where changing the terminal would stop it.
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
            with suppress(OSError, termios.error):  # the terminal was closed
                os.tcsetpgrp(_STDIN, os.getpgrp())
                termios.tcsetattr(_STDIN, termios.TCSANOW, settings)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
