"""The exit codes of `strongroom-agent`, and helpers that print its results and errors."""

import sys

OK = 0
FAILED = 1
USAGE = 2
NOT_FOUND_OR_NOT_PERMITTED = 3
TIMED_OUT = 4

_NOT_YOURS = {"permission_denied", "not_found", "service_not_found"}


def fail(message: str, code: int = FAILED) -> int:
    """Print the error `message` to standard error, and return the exit code `code`."""
    note(message)
    return code


def explain(error: Exception) -> int:
    """Print one line about an exception that no command has handled, and return the exit code."""
    from strongroom.cluster.host.entry_point import STANDARD_OUTPUT
    from strongroom.cluster.host.platform import explain_missing_module
    from strongroom.cluster.host.tracebacks import request_report

    if isinstance(error, OSError) and error.filename == STANDARD_OUTPUT:
        return fail(f"{STANDARD_OUTPUT}: {error.strerror}")
    if isinstance(error, ImportError) and (reason := explain_missing_module(error)):
        return fail(reason)
    return fail(request_report(error))


def note(message: str) -> None:
    """Print `message` to standard error, with terminal control characters escaped.

    On a terminal, it is wrapped. Nothing happens if standard error is closed.
    """
    # On use only: `get` starts fast.
    from strongroom.cluster.protocol.printable import fit_error, printable

    try:
        if sys.stderr is not None:
            sys.stderr.write(fit_error(f"strongroom-agent: {printable(message)}", sys.stderr))
    except OSError:
        # Otherwise Python would write it again at exit, fail, and replace the exit code.
        sys.stderr = None


def log_to_stderr() -> None:
    """Configure logging to write one JSON object per line to standard error."""
    from typing import TextIO, cast

    import structlog  # on use only: `get` starts fast

    from strongroom.cluster.host.daemon import LogStream
    from strongroom.cluster.host.library_logs import configure_library_logs

    configure_library_logs(sys.stderr, "json")
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger("info"),
        logger_factory=structlog.PrintLoggerFactory(cast("TextIO", LogStream(sys.stderr))),
    )


def code_of(refusal: str) -> int:
    """Convert an error code from the agent, such as "not_found", to a process exit code."""
    return NOT_FOUND_OR_NOT_PERMITTED if refusal in _NOT_YOURS else FAILED


def print_result(text: str) -> int:
    """Print `text` to standard output, and return an exit code: 0 for success, 1 for failure."""
    if sys.stdout is None:
        return fail("standard output is closed")
    try:
        sys.stdout.write(text)
        sys.stdout.flush()
    except OSError:
        return FAILED  # `entry_point` reports it
    return OK
