"""Starts and ends every command of `strongroom`, `strongroom-agent` and the lab.

Python's defaults do not suit a command in a script. Ctrl-C prints a traceback, SIGTERM skips all
cleanup, and unwritable output gives exit code 120 or goes unnoticed. Instead:

    Ctrl-C                       death by SIGINT under a shell, or else exit code 130
    SIGTERM                      `finally` blocks run, then death by SIGTERM
    a closed pipe                exit code 1, without a message
    unwritable standard output   one error line, and exit code 1
    unwritable standard error    no effect on the command
    any other exception          one error line, and the exit code that the program chooses

This module uses only the standard library, because it is part of the agent's zipapp.
"""

import io
import os
import signal
import sys
from collections.abc import Callable
from typing import Final, NoReturn

STANDARD_OUTPUT: Final = "standard output"
"""The `filename` of an OSError from writing to `sys.stdout`."""
_FAILED: Final = 1
_TERMINATED: Final = 128 + signal.SIGTERM
_CLEANUP_S: Final = 5

Explain = Callable[[Exception], int]
"""Prints one line about an exception, and returns the exit code."""


class _Terminated(SystemExit):
    """SIGTERM has arrived."""


def run(command: Callable[[], int], explain: Explain, *, owns_process: bool) -> int:
    """Run `command`, and return the exit code.

    Without `owns_process`, the command is part of another program, whose signal handlers and
    streams are left alone.
    """
    try:
        if owns_process:
            _take_over_process()
        try:
            code = command()
        except SystemExit as ended:
            if not isinstance(ended, _Terminated):  # argparse may have printed the help
                _check_output()
            raise
        _check_output()
    except (Exception, KeyboardInterrupt, _Terminated) as error:  # noqa: BLE001  # the top level
        code = end_after(error, explain, owns_process=owns_process)
    finally:
        if owns_process:
            restore_sigterm()
            _flush_or_discard()
    return code


def end_after(error: BaseException, explain: Explain, *, owns_process: bool) -> int:
    """Return the exit code of a command that raised `error`, or die of the signal behind it."""
    restore_sigterm()  # the cleanup is over
    if isinstance(error, _Terminated):
        _die_of_sigterm()
    if isinstance(error, Exception):
        return _FAILED if isinstance(error, BrokenPipeError) else explain(error)
    from strongroom.cluster.host import job_control  # noqa: PLC0415  # few commands get here

    if owns_process and job_control.is_called_by_shell():
        _flush_or_discard()
        job_control.die_of_interrupt()
    return job_control.INTERRUPTED


def restore_sigterm() -> None:
    """Give SIGTERM its default action again, for a command that handles signals by itself."""
    if signal.getsignal(signal.SIGTERM) is _begin_termination:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _take_over_process() -> None:
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout = _Stream(sys.stdout, raises=True)
    if isinstance(sys.stderr, io.TextIOWrapper):
        sys.stderr = _Stream(sys.stderr, raises=False)
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:  # the caller may have ignored it
        signal.signal(signal.SIGTERM, _begin_termination)


def _begin_termination(*_signal: object) -> NoReturn:
    # timeout(1) sends the signal twice, and the second one must not interrupt the cleanup. An alarm
    # limits it instead, in case it blocks, for example on a full pipe.
    signal.signal(signal.SIGTERM, lambda *_: None)
    signal.signal(signal.SIGALRM, _die_of_sigterm)
    signal.alarm(_CLEANUP_S)
    raise _Terminated(_TERMINATED)


def _die_of_sigterm(*_signal: object) -> NoReturn:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTERM)
    os._exit(_TERMINATED)  # pid 1 of a container survives the signal


class _Stream(io.TextIOWrapper):
    """An output stream that either raises and remembers its failures, or ignores them."""

    def __init__(self, original: io.TextIOWrapper, *, raises: bool) -> None:
        super().__init__(
            original.buffer,
            original.encoding,
            original.errors,
            line_buffering=original.line_buffering,
            write_through=original.write_through,
        )
        self._raises = raises
        self.failure: OSError | None = None

    def write(self, text: str) -> int:
        self._attempt(super().write, text)
        return len(text)

    def flush(self) -> None:
        self._attempt(super().flush)

    def _attempt(self, operation: Callable[..., object], *arguments: str) -> None:
        try:
            operation(*arguments)
        except OSError as error:
            if self._raises:
                error.filename = STANDARD_OUTPUT
                self.failure = error
                raise


def _check_output() -> None:
    """Raise OSError if output was lost, even if the writer ignored that, as newer argparse does."""
    if sys.stdout is not None:
        sys.stdout.flush()
    if isinstance(sys.stdout, _Stream) and sys.stdout.failure:
        raise sys.stdout.failure


def _flush_or_discard() -> None:
    """Leave nothing unwritable in the buffers: Python would try again, and exit with 120."""
    for stream in filter(None, (sys.stdout, sys.stderr)):
        try:
            stream.flush()
            stream.buffer.flush()
        except OSError:
            os.dup2(os.open(os.devnull, os.O_WRONLY), stream.fileno())
