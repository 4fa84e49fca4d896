"""The command's argument parser."""

from strongroom.cluster.cli.shared.arguments import Parser


def test_a_verb_takes_the_settings_that_argparse_passes_on() -> None:
    """Python 3.14 passes `color` to each subparser; no command with a verb ran without this."""
    verb = Parser(prog="strongroom secret ls", exit_on_error=False)
    assert verb.exit_on_error is False
