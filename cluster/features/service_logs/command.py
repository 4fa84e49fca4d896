"""`strongroom service logs`: shows the recent output of a service.

The command fetches each node's output through the manager that the node is connected to, and
remembers which lines were shown. The output is filtered by `printable`, so that a service cannot
send control sequences to the terminal.
"""

import argparse
import json
import sys
import time
from argparse import Namespace
from collections.abc import Iterator
from typing import Final

from strongroom.cluster.cli.shared.arguments import Verbs, count, not_empty, set_api_handler
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.output import cell, say, warn
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.api import services as api
from strongroom.cluster.protocol.api.declaration import ApiRequest
from strongroom.cluster.protocol.printable import printable

TAIL: Final = 100
MAX_LINES: Final = 1_000
POLL_S: Final = 1.0
"""The polling interval of `service logs --follow`."""
GIVE_UP_S: Final = 60.0


def add_verbs(verbs: Verbs) -> None:
    """Add `service logs`."""
    verb = verbs.add_parser(
        "logs",
        help="show the recent output of a service",
        description="The service must run under `strongroom-agent exec`, and must have been "
        "created or updated with --logs. Nodes hold the lines in memory only, and "
        "only while the service's programs run.",
    )
    verb.add_argument("name", metavar="NAME", help="the service's name")
    verb.add_switch("-f", "--follow", help="keep running and print new lines")
    verb.add_argument(
        "-n",
        "--tail",
        type=_tail,
        default=TAIL,
        metavar="N",
        help=f"number of past lines from each node, at most {MAX_LINES} (default: {TAIL})",
    )
    verb.add_switch("-t", "--timestamps", help="show each line's time, by the node's clock")
    verb.add_repeatable(
        "--node", type=not_empty, metavar="NAME", help="only lines from this node; repeatable"
    )
    set_api_handler(verb, _logs)


def _tail(text: str) -> int:
    number = count(text)
    if number > MAX_LINES:
        raise argparse.ArgumentTypeError(f"takes at most {MAX_LINES} lines")
    return number


def _logs(args: Namespace) -> None:
    log = _Log(args)
    for line in log.follow() if args.follow else log.poll():
        _show(args, line)


class _Log:
    """Reads a service's output, and remembers what was shown."""

    def __init__(self, args: Namespace) -> None:
        self._args = args
        self._cursors: dict[str, float] = {}
        self._complained: dict[str, str] = {}

    def follow(self) -> Iterator[api.LogLine]:
        """Yield new log lines indefinitely, retrying when managers are unavailable or busy."""
        lost_at: float | None = None
        while True:
            connection = connect(self._args)
            try:
                yield from self.poll(connection)
                lost_at = None
            except errors.TooManyRequests:
                lost_at = None
            except errors.Unavailable, TimeoutError:
                now_s = connection.clock.monotonic_s()
                if not self._cursors or (lost_at is not None and now_s - lost_at >= GIVE_UP_S):
                    raise
                if lost_at is None:
                    lost_at = now_s
                    warn(f"no manager answers; trying for {GIVE_UP_S:g} s")
            time.sleep(POLL_S)

    def poll(self, connection: Connection | None = None) -> Iterator[api.LogLine]:
        """Fetch the log once from all reachable nodes, and yield the lines not yet shown."""
        connection = connection or connect(self._args)
        response = connection.send(self._request())
        lines = self._take_lines(response)
        for address, nodes in sorted(_group_nodes_by_manager(response).items()):
            if not address:
                self._complain(nodes, "it is not connected to any manager")
                continue
            try:
                lines += self._take_lines(connection.send_to((address,), self._request()))
            except errors.PermissionDenied:
                raise
            except (errors.ClusterError, TimeoutError) as error:
                self._complain(nodes, f"its manager at {address} does not answer: {error}")
        yield from sorted(lines, key=lambda line: str(line.get("at")))

    def _request(self) -> ApiRequest[api.Logs]:
        return api.read_logs(
            self._args.name,
            tail=MAX_LINES if self._cursors else self._args.tail,
            after=[f"{node}:{cursor!r}" for node, cursor in self._cursors.items()],
            node=self._args.node,
        )

    def _take_lines(self, response: api.Logs) -> list[api.LogLine]:
        self._cursors |= {node: float(cursor) for node, cursor in response["cursors"].items()}
        for entry in response["silent"]:
            self._complain([cell(entry.get("node"))], cell(entry.get("reason")))
        return response["lines"]

    def _complain(self, nodes: list[str], reason: str) -> None:
        """Warn that the output of `nodes` is missing, without repeating a node's last warning."""
        for node in nodes:
            if self._complained.get(node) != reason:
                self._complained[node] = reason
                warn(f"no output from {node}: {reason}")


def _group_nodes_by_manager(response: api.Logs) -> dict[str, list[str]]:
    """Map the address of each further manager to the nodes whose logs it can provide.

    `response` has only the logs of the nodes that are connected to one manager. Nodes whose manager
    is unknown are under the key "".
    """
    found: dict[str, list[str]] = {}
    for entry in response["elsewhere"]:
        found.setdefault(entry.get("manager") or "", []).append(cell(entry.get("node")))
    return found


def _show(args: Namespace, line: api.LogLine) -> None:
    if args.format == "json":
        say(json.dumps(line))
        return
    text = printable(str(line.get("text")))
    at = f"{cell(line.get('at'))} " if args.timestamps else ""
    labelled = f"{at}{args.name}@{cell(line.get('node'))} | {text}"
    if args.quiet:
        labelled = text
    # Not by `say`, which would add a flag to a command that the program has printed.
    stream = sys.stderr if line.get("stream") == "stderr" else sys.stdout
    stream.write(f"{printable(labelled)}\n")
    stream.flush()
