"""`strongroom-agent get NAME`: one value, raw, on standard output."""

import argparse

from strongroom.agent.cli.workload import DEFAULT_SOCKET, print_value


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the flags of `get`."""
    parser.add_argument(
        "name", metavar="NAME", help="the secret's name, or its target (file name) in this service"
    )
    parser.add_argument(
        "-n", "--newline", action="store_true", help="print a newline after the value"
    )
    add_socket_argument(parser)


def run(arguments: argparse.Namespace) -> int:
    """Write the value's bytes unchanged, with a newline only for `--newline`."""
    return print_value(arguments.socket, arguments.name, b"\n" * arguments.newline)


def add_socket_argument(parser: argparse.ArgumentParser) -> None:
    """Declare --socket. It has no environment variable, which child processes would inherit."""
    parser.add_argument(
        "--socket",
        default=DEFAULT_SOCKET,
        metavar="PATH",
        help="the service's workload socket (default: %(default)s)",
    )
