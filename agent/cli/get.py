"""`strongroom-agent get NAME`: writes a secret's value, unchanged, to standard output."""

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
    """Write a secret's value to standard output, adding a newline only if `--newline` is given."""
    return print_value(arguments.socket, arguments.name, b"\n" * arguments.newline)


def add_socket_argument(parser: argparse.ArgumentParser) -> None:
    """Declare the `--socket` flag, which gives the path of the service's socket.

    The path cannot be set in an environment variable, because child processes would inherit it.
    """
    parser.add_argument(
        "--socket",
        default=DEFAULT_SOCKET,
        metavar="PATH",
        help="the service's workload socket (default: %(default)s)",
    )
