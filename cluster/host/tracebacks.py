"""Summarises an unexpected exception by its type, errno and source locations.

The exception's message, notes and local variables may contain a secret, so they are never read.
"""

import errno
import sys
from typing import Final

MAX_FRAMES: Final = 8
MAX_ERRORS: Final = 4


def describe_failure(error: BaseException) -> str:
    """Return a one-line summary of an exception, without the exception's message.

    For example: `OSError (ENOSPC) at host/durable.py:31 < seal/unlock.py:210`. The innermost frame
    comes first. Chained exceptions and the members of an exception group are included.
    """
    described: list[str] = []
    seen: set[int] = set()
    waiting = [("", error)]
    while waiting and len(described) < MAX_ERRORS:
        relation, current = waiting.pop()
        if id(current) in seen:
            continue
        seen.add(id(current))
        if isinstance(current, BaseExceptionGroup):
            waiting += [(relation, member) for member in reversed(current.exceptions)]
            continue
        described.append(f"{relation}{_name(current)} at {_locate(current)}")
        if (cause := current.__cause__ or current.__context__) is not None:
            waiting.append(("after ", cause))
    return "; ".join(described)


def request_report(error: BaseException) -> str:
    """Return the error message for an unexpected exception, asking the user to report a bug."""
    return (
        f"this command failed unexpectedly ({describe_failure(error)}); "
        "please report this line with the output of `strongroom --version`"
    )


def report_uncaught(error: BaseException | None) -> None:
    """Print a one-line summary of an uncaught exception to stderr, in a forked child.

    Nothing is printed for None, SystemExit or KeyboardInterrupt.
    """
    if isinstance(error, Exception) and sys.stderr is not None:
        sys.stderr.write(f"strongroom: unexpected {describe_failure(error)}\n")
        sys.stderr.flush()


def _name(error: BaseException) -> str:
    name = type(error).__name__
    # Any object can be passed as errno.
    if not isinstance(error, OSError) or not isinstance(error.errno, int):
        return name
    # TLS and the resolver have numbers of their own.
    is_of_system = type(error).__module__ == "builtins" and error.errno in errno.errorcode
    return f"{name} ({errno.errorcode[error.errno] if is_of_system else error.errno})"


def _locate(error: BaseException) -> str:
    """Return where an exception was raised, as `FILE:LINE < FILE:LINE`, innermost first.

    The first few frames are always listed. After those, frames in libraries are skipped.
    """
    frames: list[tuple[str, bool]] = []
    entry = error.__traceback__
    while entry is not None:
        file = "/".join(entry.tb_frame.f_code.co_filename.split("/")[-2:])
        is_ours = entry.tb_frame.f_globals.get("__name__", "").startswith("strongroom.")
        frames.append((f"{file}:{entry.tb_lineno}", is_ours))
        entry = entry.tb_next
    places = [
        place
        for depth, (place, is_ours) in enumerate(reversed(frames))
        if is_ours or depth < MAX_FRAMES // 2
    ]
    return " < ".join(places[:MAX_FRAMES]) or "an unknown place"
