"""`strongroom ui`: serves a page on loopback that shows the cluster to this operator."""

import os
import sys
from argparse import ArgumentTypeError, Namespace
from collections.abc import Mapping
from typing import Final

from strongroom.cluster.cli.shared.arguments import Parser, count, set_api_handler
from strongroom.cluster.client.output import print_json, say, warn
from strongroom.cluster.protocol.errors import InvalidRequest

LAST_PORT: Final = 65_535


def add_commands(parser: Parser) -> None:
    """Add the flags of `strongroom ui`."""
    parser.description = (
        "Prints a URL to open in a browser on this machine. The URL works once, and the page "
        "works as long as this command runs. The page queries the managers with your certificate. "
        "It never fetches secret values. Without --edit it is read-only, and shows the commands "
        "that make a change."
    )
    parser.add_switch(
        "--edit",
        help="add forms that create, attach, rotate and roll back secrets, create and edit "
        "services, and evict nodes, with your role's permissions",
    )
    parser.add_argument(
        "--port",
        type=_port,
        metavar="N",
        help="the port on loopback (default: $STRONGROOM_UI_PORT, else a free one)",
    )
    parser.add_argument(
        "--listen",
        metavar="ADDRESS",
        help="address to listen on inside a container; publish its port only on the host's "
        "127.0.0.1 (default: $STRONGROOM_UI_LISTEN, else loopback)",
    )
    parser.add_switch(
        "--picture", help="start with the live picture of the cluster, for example on a projector"
    )
    set_api_handler(parser, _serve)


def _port(text: str) -> int:
    port = count(text)
    if port > LAST_PORT:
        raise ArgumentTypeError(f"takes a port up to {LAST_PORT}; 0 selects a free one")
    return port


def default_place(environment: Mapping[str, str]) -> tuple[str, int]:
    """Return the default `(address, port)` on which the web UI listens.

    They come from STRONGROOM_UI_LISTEN and STRONGROOM_UI_PORT. A container sets these variables
    because, unlike flags, they also apply when another command starts the UI. Raises InvalidRequest
    if the port is invalid.
    """
    try:
        port = _port(environment.get("STRONGROOM_UI_PORT") or "0")
    except ArgumentTypeError as error:
        raise InvalidRequest(f"STRONGROOM_UI_PORT {error}") from None
    return environment.get("STRONGROOM_UI_LISTEN", ""), port


def _serve(args: Namespace) -> None:
    from strongroom.cluster.features.ui.server import Server

    listen, port = default_place(os.environ)
    args.listen = listen if args.listen is None else args.listen
    is_default_port = args.port is None
    args.port = port if is_default_port else args.port
    server = Server(args, is_default_port=is_default_port)
    if args.format == "json":
        print_json({"address": server.address})
        sys.stdout.flush()
    else:
        say(server.address)
    if not args.quiet and args.format != "json":
        warn("open this address in a browser on this machine; it works once. Ctrl-C ends the page")
    server.run()
