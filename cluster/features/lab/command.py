"""`strongroom lab`: starts the guided lab, which is the package `strongroom.lab`.

The container images for managers and agents omit that package. In those images, the command only
explains how to get the lab.
"""

from argparse import REMAINDER, Namespace
from importlib.util import find_spec
from typing import Final

from strongroom.cluster.cli.shared.arguments import Parser
from strongroom.cluster.client.output import ExitCode, complain

_NOT_INSTALLED: Final = (
    "this installation has no lab, as in a manager's image; use the lab image, or install the "
    "whole package on a Linux machine (see docs/tutorial/lab.md)"
)


def add_commands(parser: Parser) -> None:
    """Add the flags and subcommands of `strongroom lab` to the parser."""
    if find_spec("strongroom.lab") is None:
        parser.epilog = _NOT_INSTALLED
        parser.prefix_chars = "\0"  # the lab's flags are plain words, and so reach `_refuse`
        parser.add_argument("words", nargs=REMAINDER, metavar="...")
        parser.set_defaults(run=_refuse)
        return
    from strongroom.lab.arguments import add_arguments

    add_arguments(parser)
    parser.set_defaults(run=_run)


def _run(args: Namespace) -> int:
    from strongroom.lab.command_line import run

    return run(args)


def _refuse(_args: Namespace) -> int:
    return complain(_NOT_INSTALLED, ExitCode.USAGE)
