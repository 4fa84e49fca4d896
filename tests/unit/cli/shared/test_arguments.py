"""Tests the argument parser of the `strongroom` command."""

from strongroom.cluster.cli.shared.arguments import Parser


def test_parser_accepts_the_keyword_arguments_of_argparse() -> None:
    """In Python 3.14, argparse passes a `color` argument to each subparser. A parser class that
    refused it would break every subcommand.
    """
    verb = Parser(prog="strongroom secret ls", exit_on_error=False)
    assert verb.exit_on_error is False
