"""Every command, flag and argument of `strongroom` and `strongroom-agent` has a help text."""

import argparse
import re
from collections.abc import Iterator

import pytest

from strongroom.cluster.cli.main import COMMANDS
from strongroom.cluster.cli.shared.features import FEATURE_MODULES
from tests.unit.cli.fixtures import Run
from tools.docs_commands import actions_of, agent_parsers, leaves, operator_parsers


def list_missing_help(parser: argparse.ArgumentParser, summary: str) -> Iterator[str]:
    """Yield the commands, flags and arguments below a parser that have no help text."""
    for command, help_line in leaves(parser, summary):
        command.format_help()  # raises if a help text has a stray %
        if not help_line:
            yield command.prog
        for action in actions_of(command):
            if not action.help and action.nargs != argparse.PARSER:  # not a list of verbs
                yield f"{command.prog} {'/'.join(action.option_strings) or action.dest}"


def test_every_command_flag_and_argument_has_a_help_text() -> None:
    parsers = [*operator_parsers(), *agent_parsers()]
    assert [
        name for parser, summary in parsers for name in list_missing_help(parser, summary)
    ] == []


def test_help_check_detects_a_missing_help_text() -> None:
    parser = argparse.ArgumentParser(prog="noun")
    verb = parser.add_subparsers(required=True).add_parser("verb")
    verb.add_argument("name")
    verb.add_argument("--bare")
    verb.add_argument("--explained", help="does something")
    assert list(list_missing_help(parser, "a noun")) == [
        "noun verb",
        "noun verb name",
        "noun verb --bare",
    ]


def test_descriptions_are_wrapped_and_examples_are_not(
    run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "68")
    lines = run("ca", "rotate", "--help").out.splitlines()
    assert max(map(len, lines)) <= 68
    assert (
        "--secret db-password\n  strongroom-agent exec --service web -- \\\n" in run("--help").out
    )


def test_help_groups_all_commands_under_five_headings(run):
    sections = dict(re.findall(r"^([a-z ]+):\n((?:  [a-z].*\n)+)", run("--help").out, re.MULTILINE))
    assert list(sections) == [
        "daily work",
        "getting started",
        "machines",
        "people",
        "keys and recovery",
    ]
    listed = [line.split()[0] for lines in sections.values() for line in lines.splitlines()]
    assert listed[0] == "secret"
    assert sorted(listed) == sorted({*COMMANDS, *FEATURE_MODULES})
