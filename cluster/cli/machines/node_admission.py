"""`strongroom node admit` and `node trust`: allow a rejected node to connect again."""

import select
from argparse import Namespace
from typing import Final

from strongroom.cluster.cli.shared.arguments import Verbs, duration, set_api_handler
from strongroom.cluster.cli.shared.bulk import for_each
from strongroom.cluster.client.connection import Connection, connect
from strongroom.cluster.client.output import print_result, waiting_for, warn
from strongroom.cluster.protocol.api import enrolment as api
from strongroom.cluster.protocol.api import tokens
from strongroom.cluster.protocol.api.nodes import inspect_node

CALL_WAIT_S: Final = 15.0
"""How long `node admit` waits for all the agents to contact a manager.

The same timeout then applies again, while the agents open their sessions.
"""
_POLL_S: Final = 0.2


def add_admission_verbs(verbs: Verbs) -> None:
    """Add `admit` and `trust` to the verbs of `strongroom node`."""
    admit = verbs.add_parser(
        "admit",
        help="admit nodes after a restore or a quorum recovery",
        description="Accepts the certificate that each node's agent presents, and waits until the "
        "agent has connected. Run `backup lost` first: it lists the files that the node retains, "
        "and those that it newly gets. "
        "A node that cannot present a valid certificate returns with `node "
        "trust` instead.",
    )
    admit.add_argument("names", metavar="NAME", nargs="+", help="one or more node names")
    set_api_handler(admit, _admit, admin_socket=True)

    trust = verbs.add_parser(
        "trust",
        help="create a token with which a node gets a new key and keeps its identity",
        description="Prints a single-use token for `strongroom-agent trust` on that node. The node "
        "keeps its name, labels and files, its old certificate stops working, and after a "
        "restore it is admitted. Whoever has the token can become the node and receive its "
        "secrets. A new token replaces the node's earlier one.",
    )
    trust.add_argument("name", metavar="NAME", help="the node's name")
    trust.add_argument(
        "--ttl",
        type=duration,
        default=3600.0,
        metavar="TIME",
        help="how long the token is valid, at most 24h (default: 1h)",
    )
    trust.add_repeatable(
        "--network", metavar="CIDR", help="accept the token only from this network; repeatable"
    )
    trust.add_argument(
        "--output",
        metavar="FILE",
        help="write the token to a new file (0600) instead of standard output",
    )
    set_api_handler(trust, _create_trust_token)


def _create_trust_token(args: Namespace) -> int:
    from strongroom.cluster.cli.shared.closed_ports import warn_if_closed
    from strongroom.cluster.client.one_time_tokens import deliver_token

    connection = connect(args)
    draft = tokens.TrustTokenDraft(ttl_s=args.ttl, networks=args.network)
    request = tokens.create_trust_token(args.name, body=draft)
    code = deliver_token(
        args,
        create=lambda: connection.send(request),
        replace=lambda _lost: connection.send(request),  # a node has only one trust token
        advise=lambda _lost: "run this command again, which revokes that token",
        expiry=lambda token: token.get("expires_at"),
    )
    warn_if_closed(connection)
    return code


def _admit(args: Namespace) -> int:
    connection = connect(args)
    end_s = connection.clock.monotonic_s() + CALL_WAIT_S
    admitted: list[tuple[str, api.AdmittedNode, object]] = []

    def admit(name: str) -> None:
        wait_s = max(0.0, end_s - connection.clock.monotonic_s())
        before = _session_of(connection, name)
        response = connection.send(api.admit_node(name, wait=round(wait_s, 1)))
        admitted.append((name, response, before))

    code = for_each(connection, args.names, admit)
    end_s = connection.clock.monotonic_s() + CALL_WAIT_S
    for name, response, before in admitted:
        with waiting_for(f"node {name} to connect"):
            is_connected = _wait_for_session(connection, name, before, end_s)
        _report(args, name, response, is_connected)
    return code


def _session_of(connection: Connection, name: str) -> object:
    """Return a value that identifies a node's current session; None if the node is not ready."""
    node = connection.send(inspect_node(name))
    return (node.get("manager"), node.get("state_since")) if node.get("state") == "ready" else None


def _wait_for_session(connection: Connection, name: str, before: object, end_s: float) -> bool:
    """Wait until a node opens a new session, and return False on timeout.

    `before` identifies the node's previous session. `end_s` is the deadline, in monotonic time.
    """
    while _session_of(connection, name) in (None, before):
        if connection.clock.monotonic_s() >= end_s:
            return False
        select.select((), (), (), _POLL_S)  # `time.sleep` fails under libfaketime
    return True


def _report(args: Namespace, name: str, response: api.AdmittedNode, is_connected: bool) -> None:
    line = f"node {name} admitted, at {response.get('address')}"
    print_result(args, {**response, "connected": is_connected}, line, name=response.get("name"))
    if not is_connected:
        warn(
            f"node {name} has not connected; check that its agent still runs, and read its log; if "
            f"it rejects this cluster, run `strongroom node trust {name} --output FILE`, and on "
            "the node `strongroom-agent trust --token-file FILE`"
        )
