"""The fork server: runs health checks and on-change commands without starting Python each time.

The agent starts this module as a separate program (see `programs.commands.fork_server`). For each
command, the agent passes a connected socket over the server's standard input. A supervisor process
then runs the command as `strongroom-agent exec` would. The protocol on that socket is:

    server   forks a supervisor, and sends its pid
    agent    sends a line of JSON: the service's id and name, the command, the run directory
    server   reaps the supervisor, and sends its exit code (negative for a signal)

Only the supervisor reads the JSON, so no command inherits data of another service. The server
never blocks on a command. When the agent exits, the server and all supervisors exit too.

Do not change this module's name or protocol: after an upgrade, an agent of the earlier release may
still start it. The name avoids the word "server", which a health check such as `pgrep -f server`
would match. Standard library only. Source: docs/design/exec.md#commands-of-the-agent.
"""

import json
import os
import select
import signal
import socket
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final, NoReturn

from strongroom.agent.cli.exec import Arguments, execute
from strongroom.agent.cli.features import import_for_exec
from strongroom.agent.host import linux
from strongroom.agent.output import FAILED
from strongroom.cluster.protocol.dumps import forbid_dumps

_AGENT: Final = 0
_STANDARD_STREAMS: Final = (0, 1, 2)


def serve() -> None:
    """Fork a process for each command that the agent sends, until the agent exits."""
    # Now, because an upgrade may replace the files with modules that do not fit the loaded ones.
    import_for_exec()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, no child has a status
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
    signals = linux.open_signals({signal.SIGCHLD})
    agent = socket.socket(fileno=_AGENT)
    connections: dict[int, int] = {}  # by the supervisor's pid
    while True:
        ready, _, _ = select.select((_AGENT, signals), (), ())
        if signals in ready:
            linux.read_signals(signals)
            _report_ended(connections)
        if _AGENT in ready:
            message, passed, _, _ = socket.recv_fds(agent, 1, 1)
            if not message:
                return
            for connection in passed:
                _fork(connection, connections, signals)


def _fork(connection: int, connections: dict[int, int], signals: int) -> None:
    server = os.getpid()
    try:
        supervisor = os.fork()
    except OSError:
        os.close(connection)
        return
    if supervisor == 0:
        _run_command(connection, server, inherited=(signals, *connections.values()))
    connections[supervisor] = connection
    _send(connection, supervisor)


def _report_ended(connections: dict[int, int]) -> None:
    while connections:
        supervisor, status = os.waitpid(-1, os.WNOHANG)
        if supervisor == 0:
            return
        with linux.closing(connections.pop(supervisor)) as connection:
            _send(connection, os.waitstatus_to_exitcode(status))


def _send(connection: int, number: int) -> None:
    with suppress(OSError):  # the agent no longer waits for this command
        os.write(connection, b"%d\n" % number)


def _run_command(connection: int, server: int, inherited: Iterable[int]) -> NoReturn:
    """In a forked child, read a command from `connection`, run it, and exit with its exit code.

    The child first closes the file descriptors in `inherited`, so that the command starts as it
    would in a fresh process. `server` is the fork server's pid.
    """
    code = FAILED
    try:
        for descriptor in inherited:
            os.close(descriptor)
        # Opened anew: services would share the flags and locks of the server's /dev/null.
        with linux.opened(os.devnull, os.O_RDWR) as null:
            for stream in _STANDARD_STREAMS:
                os.dup2(null, stream)
        os.setsid()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
        with open(connection, "rb") as lines:
            request = json.loads(lines.readline())
        name, command, run_dir = request["name"], request["command"], Path(request["run_dir"])
        code = execute(Arguments(name, command, run_dir, server, request["service_id"]))
    finally:
        os._exit(code)


if __name__ == "__main__":
    forbid_dumps()
    serve()
