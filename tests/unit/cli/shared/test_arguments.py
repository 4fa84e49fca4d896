"""Tests the argument parser of the `strongroom` command."""

from strongroom.cluster.cli.shared.arguments import Parser


def test_parser_accepts_the_keyword_arguments_of_argparse() -> None:
    """Python 3.14 passes `color` to each subparser, so every subcommand depends on this."""
    verb = Parser(prog="strongroom secret ls", exit_on_error=False)
    assert verb.exit_on_error is False
