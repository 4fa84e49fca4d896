"""Turns any exception into one error line and an exit code.

The exit code depends on the exception's class in `cluster.protocol.errors`. For an unexpected
exception, only the type and source location are shown, because the message might contain secret
input.
"""

import errno
import os
from typing import Final

from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from strongroom.cluster.client.output import ExitCode, complain, person_reads_errors
from strongroom.cluster.host.platform import explain_missing_module
from strongroom.cluster.host.tracebacks import describe_failure, request_report
from strongroom.cluster.protocol import errors

_EXIT_CODES: Final[tuple[tuple[type[errors.ClusterError], ExitCode], ...]] = (
    (errors.Unauthenticated, ExitCode.NOT_PERMITTED),
    (errors.PermissionDenied, ExitCode.NOT_PERMITTED),
    (errors.Unavailable, ExitCode.UNAVAILABLE),
    (errors.TooManyRequests, ExitCode.UNAVAILABLE),
)
_MISTAKES: Final = (errors.InvalidRequest, errors.NotFound, errors.Conflict)
_OF_STREAMS: Final = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF})
"""The errno values for ordinary failures of reading or writing a stream, such as a full disk.

These are not bugs, so the error message shows no source location.
"""
_LOCAL_TIMEOUT_S: Final = 2.0
_NOT_TRUSTED: Final = (
    "if the cluster was restored from a backup or has a new authority, ask an admin for a new "
    "token and run `strongroom operator enrol --manager HOST:7444 --context NEW_NAME`; for "
    "sign-on, a wrong address or wrong clocks, see "
    "docs/how-to/troubleshoot.md#a-certificate-is-refused"
)
_PROBABLY_LOCKED: Final = (
    "a manager is locked after every start: run `sudo strongroom unlock`; if that does not help, "
    "see docs/how-to/troubleshoot.md#locked-no-manager-answers"
)


def explain(error: Exception, admin_socket: str = DEFAULT_ADMIN_SOCKET) -> ExitCode:
    """Print what went wrong and what to do next, and return the exit code.

    If no manager was reachable, the local manager is queried through `admin_socket` to find the
    cause.
    """
    return complain(*explanation(error, admin_socket))


def explanation(error: Exception, admin_socket: str = DEFAULT_ADMIN_SOCKET) -> tuple[str, ExitCode]:
    """Return what went wrong and what to do next, with the exit code."""
    if isinstance(error, ImportError) and (reason := explain_missing_module(error)):
        return reason, ExitCode.FAILED
    # Only now: it imports `ssl`, which may be the missing module.
    from strongroom.cluster.protocol.fallback_addresses import has_manager_settings
    from strongroom.cluster.protocol.https_client import LOCKED_ADVICE

    match error:
        case ExceptionGroup(exceptions=[single]):
            # A TaskGroup wraps the exception that ended it.
            return explanation(single, admin_socket)
        case errors.Unreachable(is_out_of_time=False):
            usual = _PROBABLY_LOCKED if has_manager_settings() else LOCKED_ADVICE
            advice = _NOT_TRUSTED if error.is_untrusted else _advise_in_lab() or usual
            message = f"{error.summary}; {_local_advice(admin_socket) or advice}"
            return _with_notes(error, message), ExitCode.UNAVAILABLE
        case errors.ClusterError():
            return _with_notes(error, error.message), exit_code(error)
        case TimeoutError():
            advice = _local_advice(admin_socket) or (
                "check that their machines are running and reachable from here"
            )
            message = f"no manager answered in time; {advice}"
            return _with_notes(error, message), ExitCode.UNAVAILABLE
        case OSError(filename=None, errno=int(number)) if number not in _OF_STREAMS:
            return f"{error.strerror} ({describe_failure(error)})", ExitCode.FAILED
        case OSError():
            where = f"{error.filename}: " if isinstance(error.filename, str) else ""
            return f"{where}{error.strerror or type(error).__name__}", ExitCode.FAILED
        case _:
            return request_report(error), ExitCode.FAILED


def _advise_in_lab() -> str:
    """Return how to bring back the lab's managers, or "" outside the lab."""
    from strongroom.cluster.client.machine_commands import RUNNER_VARIABLE

    if not (runner := os.environ.get(RUNNER_VARIABLE)):
        return ""
    return (
        f"run `{runner} m1 systemctl start strongroom-manager` and `{runner} m1 strongroom unlock "
        "--detach`, and then the same for each other manager"
    )


def _local_advice(admin_socket: str) -> str:
    """Return advice on getting this machine's manager to serve, such as unlocking it.

    After a restart, a locked manager is the usual reason why no manager responds. Returns "" if the
    manager is serving or cannot be asked. Only root can ask it.
    """
    from strongroom.cluster.client.admin_socket import send
    from strongroom.cluster.protocol.api.admin import read_local_status

    try:
        status = send(admin_socket, read_local_status(), timeout_s=_LOCAL_TIMEOUT_S)
    except errors.ClusterError, OSError:
        return ""
    name, state = status.get("name"), status.get("state")
    if state == "serving":
        return ""
    named = "" if admin_socket == DEFAULT_ADMIN_SOCKET else f" {admin_socket}"
    flag = f" --admin-socket{named}" if named else ""
    if state == "locked":
        return f"{name} on this machine is locked: run `strongroom unlock{flag}`"
    if state == "empty":
        return (
            f"{name} on this machine has no cluster yet: run `strongroom init --engine "
            f"sqlite{flag}` (etcd for several managers), or restore a backup"
        )
    return f"{name} on this machine is {state}: see `strongroom status --admin-socket{named}`"


def _with_notes(error: Exception, message: str) -> str:
    """Return `message` followed by the notes of `error`, such as the failed request's id."""
    notes = getattr(error, "__notes__", ())
    if isinstance(error, _MISTAKES) and person_reads_errors():
        # The id finds a request in the manager's log, which says no more about a user's mistake.
        notes = [note for note in notes if note != error.request_note]
    return f"{message} ({'; '.join(notes)})" if notes else message


def exit_code(error: errors.ClusterError) -> ExitCode:
    """Return the exit code of an error."""
    for kind, code in _EXIT_CODES:
        if isinstance(error, kind):
            return code
    return ExitCode.FAILED
