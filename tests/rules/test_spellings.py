"""Help, advice and the guide use one spelling for each thing, and the others still parse."""

import argparse
import re

import pytest

from strongroom.cluster.cli.main import command_module
from strongroom.cluster.cli.shared.arguments import Parser
from tests.harness.documentation.named_commands import list_shipped_files
from tools.docs_commands import agent_parsers, leaves, operator_parsers
from tools.other_spellings import SPELLINGS

VALUES = {"N": "2", "TIME": "5s", "ACTION": "rollback"}
UNLIKE_ARGUMENTS = ("--rollback", "--availability", "label NAME KEY=VALUE")
"""Their handlers make them equal, which the tests of those commands check."""
NOT_FOR_USERS = {("completion", "--names")}
ALSO_IN_OTHER_PROGRAMS = {
    *("--add", "--remove", "--rollback", "--json", "--once", "--force", "-f", "--patience")
}
"""These count only behind their command. Any other flag counts wherever it stands."""
WITH_OTHER_SPELLINGS = {"CHANGELOG.md", "docs/reference/cli.md"}
OF_NO_COMMAND = re.compile(r'(?s)""".*?"""|\n *#[^\n]*|\.add_(?:argument|switch|repeatable)\([^=]*')
"""In Python: docstrings, comments, and the names in a flag's definition."""


def parse(line):
    noun, *words = (VALUES.get(word, word) for word in line.split())
    parser = Parser(f"strongroom {noun}")
    parser.asked = words[0] if not words[0].startswith("-") else None
    command_module(noun).add_commands(parser)
    args = vars(parser.parse_strictly(words, argparse.Namespace()))
    return {name: value for name, value in args.items() if name not in {"verb", "format_given"}}


def split(line):
    """Return a line's command, and the words that follow its name argument."""
    command, rest = re.fullmatch(r"([a-z]+(?: [a-z]+)?)(?: NAME)?(.*)", line).groups()
    return command, rest.split()


def build_pattern(spelling):
    """Return a regular expression for the other spelling, in a sentence or in a list of words."""
    command, words = split(spelling.other)
    gap = r"""["']?,? ["']?"""
    start = r"(?<![\w-])" + gap.join(command.split())
    if not words:
        return rf"""(?:`|["']|strongroom ){start}\b(?!s)"""
    if words == ["KEY=VALUE"]:
        return rf"""{start}{gap}[^\s`]+ ["']?[\w.{{}}-]+="""
    flag = gap.join(words) if words[0] == "--role" else words[0]
    flag = rf"(?<![\w-]){flag}(?![\w-])"
    return rf"{start}{gap}[^`|;]*{flag}" if words[0] in ALSO_IN_OTHER_PROGRAMS else flag


OTHER = re.compile("|".join(map(build_pattern, SPELLINGS)))


def find_other_spellings(text):
    lines = text.replace("\\\n", "").splitlines()
    candidates = (line for line in lines if "--" in line or "-f" in line or "label" in line)
    return [found[0] for line in candidates for found in OTHER.finditer(line)]


def list_commands():
    return [leaf for pair in (*operator_parsers(), *agent_parsers()) for leaf, _ in leaves(*pair)]


@pytest.mark.parametrize("spelling", SPELLINGS, ids=lambda spelling: spelling.other)
def test_other_spelling_is_parsed_like_the_usual_one(spelling):
    usual, other = map(parse, spelling)
    assert usual == other or any(words in spelling.other for words in UNLIKE_ARGUMENTS)


def test_every_flag_that_the_help_hides_is_in_the_table():
    hidden = {
        (parser.prog.partition(" ")[2], flag)
        for parser in list_commands()
        for flag, action in parser._option_string_actions.items()
        if flag not in action.option_strings or action.help == argparse.SUPPRESS
    }
    listed = {(command, *words[:1]) for command, words in (split(row.other) for row in SPELLINGS)}
    assert hidden - listed == NOT_FOR_USERS


def test_no_help_shows_another_spelling():
    parsers = {parser.prog.partition(" ")[2]: parser for parser in list_commands()}
    shown = [found for p in parsers.values() for found in find_other_spellings(p.format_help())]
    assert shown == []
    for command, words in (split(row.other) for row in SPELLINGS):
        if not words:
            assert command not in parsers
        elif words[0].startswith("-") and words[0] != "--role":
            assert words[0] not in re.findall(r"[\w-]+", parsers[command].format_help())


def test_no_page_or_message_uses_another_spelling(root):
    pages = [*root.glob("*.md"), *root.glob("docs/**/*.md"), *root.glob("docs/**/*.html")]
    used = {}
    for file in (*pages, root / "tools/command_examples.txt", *list_shipped_files(root)):
        name, text = str(file.relative_to(root)), file.read_text(errors="replace")
        if name not in WITH_OTHER_SPELLINGS:
            text = OF_NO_COMMAND.sub("", text) if file.suffix == ".py" else text
            used[name] = find_other_spellings(text)
    assert {name: found for name, found in used.items() if found} == {}


@pytest.mark.parametrize("spelling", SPELLINGS, ids=lambda spelling: spelling.other)
def test_search_finds_the_other_spelling_and_not_the_usual_one(spelling):
    for write in (lambda line: f"run `strongroom {line}`", lambda line: repr(line.split())):
        assert find_other_spellings(write(spelling.other))
        assert not find_other_spellings(write(spelling.usual))
