"""Sends the requests of `strongroom-agent get` and `ls` to the agent, and prints any errors.

Applications wait for these commands, so this module avoids the slow imports of argparse and
pathlib. It imports what prints an error only after a failure.
"""

import os
import sys

from strongroom.agent.workload.call import Refused, call
from strongroom.cluster.protocol import dev_paths


def _find_default_socket() -> str:
    service = os.environ.get(dev_paths.SERVICE_VARIABLE)
    if service and dev_paths.get_dev_directory():
        return dev_paths.get_default_path(f"/run/strongroom-agent/workload/{service}/workload.sock")
    return dev_paths.get_default_path("/run/strongroom/workload.sock")


DEFAULT_SOCKET = _find_default_socket()


class CallFailed(Exception):  # noqa: N818  # the message is already printed; it has only the exit code
    """A request to the agent failed, and the error message has already been printed."""

    def __init__(self, exit_code: int) -> None:
        super().__init__(exit_code)
        self.exit_code = exit_code


def ask(socket: str, operation: str, name: str | None = None) -> bytes:
    """Send a request to the agent's Unix socket at the path `socket`; return the response.

    `name` is the name of a secret, if `operation` needs one. On failure, prints an error message
    and raises CallFailed.
    """
    try:
        return call(socket, operation, name)
    except (Refused, OSError, ValueError) as error:
        raise CallFailed(_report(error, socket, operation)) from None


def _report(error: Exception, socket: str, operation: str) -> int:
    """Print why a request to `socket` failed, and return the exit code."""
    from strongroom.agent.output import NOT_FOUND_OR_NOT_PERMITTED, code_of, fail
    from strongroom.cluster.host.platform import advise_on_unit

    match error:
        case Refused(code="permission_denied", reason=None) if operation == "get":
            command = "strongroom service update SERVICE --secret-add NAME"
            return fail(
                f"{error}; if the service lacks the secret, run `{command}`", code_of(error.code)
            )
        case Refused():
            return fail(str(error), code_of(error.code))
        case FileNotFoundError():
            advice = "put `strongroom-agent exec --service NAME --` before this command"
            if not dev_paths.get_dev_directory():
                # An agent that stops removes its sockets.
                other = advise_on_unit("agent") or "see docs/how-to/troubleshoot.md#no-socket"
                advice = f"as root, {advice}; if it already runs as a service, {other}"
            return fail(f"no socket at {socket}; {advice}")
        case PermissionError():
            return fail(f"{socket} belongs to another service", NOT_FOUND_OR_NOT_PERMITTED)
        case ConnectionRefusedError():
            advice = advise_on_unit("agent") or "is the agent running?"
            return fail(f"no answer on {socket}; {advice}")
        case _:
            return fail(str(error))


def print_value(socket: str, name: str, end: bytes = b"") -> int:
    """Write the value of the secret `name`, then `end`, to stdout. Return the exit code."""
    if sys.stdout is None:  # after `>&-` the socket would get descriptor 1, and the output
        from strongroom.agent.output import fail

        return fail("standard output is closed; the value was not requested")
    try:
        rest = memoryview(ask(socket, "get", name) + end)
    except CallFailed as failure:
        return failure.exit_code
    output = sys.stdout.fileno()
    try:
        while rest:
            rest = rest[os.write(output, rest) :]
    except BrokenPipeError:
        raise  # ends the command silently
    except OSError as error:
        from strongroom.agent.output import fail

        return fail(f"standard output: {error.strerror}; the value was not written completely")
    return 0
