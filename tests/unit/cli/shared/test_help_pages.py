"""Tests that long help pages begin with valid examples, and list every flag."""

import re
from argparse import Namespace

import pytest

from strongroom.cluster.cli.shared.help_pages import EXAMPLES
from tools.docs_commands import actions_of, leaves, operator_parsers

SCREEN = 24
COMMANDS = {leaf.prog: leaf for pair in operator_parsers() for leaf, _ in leaves(*pair)}


@pytest.fixture(autouse=True)
def _width(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")


def test_long_help_page_has_examples_on_its_first_screen():
    pages = {prog: parser.format_help().splitlines() for prog, parser in COMMANDS.items()}
    long = {prog: lines for prog, lines in pages.items() if len(lines) > 2 * SCREEN}
    assert "strongroom service update" in long
    assert [prog for prog, lines in long.items() if "examples:" not in lines[: SCREEN // 2]] == []


@pytest.mark.parametrize("command", EXAMPLES)
def test_help_examples_parse_and_fit_80_columns(command):
    for words in EXAMPLES[command]:
        COMMANDS[f"strongroom {command}"].parse_strictly(words.split(), Namespace())
        assert len(f"  strongroom {command} {words}") <= 80


@pytest.mark.parametrize("command", EXAMPLES)
def test_help_page_lists_each_flag_once_starting_with_those_used_in_its_examples(command):
    parser = COMMANDS[f"strongroom {command}"]
    page = parser.format_help()
    common, other = (
        re.findall(r"^  (?:-\w[^,\n]*, )?(--[\w-]+)", part, re.MULTILINE)
        for part in page.partition("\ncommon flags:")[2].split("\nother flags:")
    )
    assert set(common) == set(re.findall(r"--[\w-]+", " ".join(EXAMPLES[command])))
    flags = [action.option_strings for action in actions_of(parser) if action.option_strings]
    long_names = [next(name for name in names if name.startswith("--")) for names in flags]
    assert sorted(common + other) == sorted(["--help", *long_names])
    assert parser.format_help() == page
