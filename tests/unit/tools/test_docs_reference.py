"""The command reference explains every argument, and the real parsers accept its examples."""

import argparse
import re
import shlex
import subprocess
from itertools import takewhile

import pytest

from tests.harness.documentation.pages import list_headings
from tools import docs_reference
from tools.docs_commands import actions_of, agent_parsers, leaves, operator_parsers
from tools.docs_examples import load_examples
from tools.generate_docs import update_pages

VARIABLES = {"$ADDRESS": f"10.0.0.1:7444@sha256:{'5f' * 32}"}


@pytest.fixture(scope="module")
def parsers():
    return {parser.prog: parser for parser, _ in (*operator_parsers(), *agent_parsers())}


@pytest.fixture(scope="module")
def commands(parsers):
    found = {leaf.prog: leaf for parser in parsers.values() for leaf, _ in leaves(parser, "")}
    for name, leaf in found.items():
        leaf.set_defaults(full_name=name)
        leaf.allow_abbrev = False  # as the agent's entry point sets it
    return found


@pytest.fixture(scope="module")
def pages():
    return {name: render() for name, render in docs_reference.pages().items()}


@pytest.fixture(scope="module")
def sections(pages):
    texts = (text for name, text in pages.items() if not name.endswith("cli.md"))
    return dict(part.split("\n", 1) for text in texts for part in text.split("\n## ")[1:])


def split_calls(script):
    """Yield the words of each call of Strongroom in shell lines, also under sudo, ssh or exec."""
    for line in script.replace("\\\n", "").splitlines():
        lexer = shlex.shlex(line, posix=True, punctuation_chars=True)
        lexer.whitespace_split = True
        words = [VARIABLES.get(word, word) for word in lexer]
        for at, word in enumerate(words):
            program = word.rpartition("/")[2]
            if program in {"strongroom", "strongroom-agent"} and words[at - 1] != "--client-id":
                yield [program, *takewhile(lambda word: word[0] not in "|&>)", words[at + 1 :])]


def test_every_command_with_arguments_has_an_example(commands, sections):
    needing = [name for name, parser in commands.items() if actions_of(parser)]
    assert [name for name in needing if "```sh" not in sections[name]] == []


@pytest.mark.parametrize("command", load_examples())
def test_real_parser_accepts_each_example_as_a_call_of_its_command(command, parsers, commands):
    assert command in commands, "remove its examples from tools/command_examples.txt"
    for example in load_examples()[command]:
        called = [
            parsers[f"{program} {noun}"].parse_args(words).full_name
            for program, noun, *words in split_calls(example.script)
        ]
        assert command in called
        assert example.purpose


def test_examples_are_valid_shell():
    scripts = [example.script for examples in load_examples().values() for example in examples]
    subprocess.run(["bash", "-n"], input="\n".join(scripts), text=True, check=True)


def test_every_argument_has_a_meaning_in_its_section_or_among_the_common_flags(
    commands, sections, pages
):
    missing = []
    for command, parser in commands.items():
        text = sections[command]
        if "#common-flags" in text:
            text += pages["docs/reference/cli.md"]
        items = " ".join(re.findall(r"^- `([^`]+)`: [^;\s]", text, re.MULTILINE))
        explained = re.split(r"[][{}, ]", items)
        for action in actions_of(parser):
            if action.nargs != argparse.PARSER:
                names = action.option_strings or (
                    [action.metavar] if action.metavar else action.choices
                )
                missing += [f"{command} {name}" for name in names if name not in explained]
    assert missing == []


def test_code_lines_are_narrower_than_80_columns(pages):
    blocks = [block for text in pages.values() for block in text.split("```")[1::2]]
    assert [line for block in blocks for line in block.splitlines() if len(line) >= 80] == []


def test_index_keeps_its_released_anchors(pages, parsers):
    groups = [name for name, parser in parsers.items() if getattr(parser, "verbs", None)]
    released = {"commands", "exit-codes", "strongroom", "strongroom-agent", "strongroom-operator"}
    released |= {name.replace(" ", "-") for name in groups}
    assert released <= {anchor for _, anchor, _ in list_headings(pages["docs/reference/cli.md"])}


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("strongroom init", "several managers; required\n"),
        ("strongroom team create", "have a label; repeatable\n"),
        ("strongroom status", "- `--admin-socket [PATH]`: "),
        ("strongroom operator add", "exactly one of `--role` and `--again`"),
        ("strongroom service create", "at most one of `--replicas` and `--global`"),
        ("strongroom-agent exec", "exec --service NAME [flags] -- COMMAND"),
    ],
)
def test_section_states_the_rules_that_the_parser_enforces(sections, command, text):
    assert text in sections[command]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("with --ldap: a file (default: /run/x).", "with `--ldap`: a file (default: `/run/x`)."),
        ("see `rotate --overlap 0s`; * marks it", "see `rotate --overlap 0s`; `*` marks it"),
        ('replaces {{ secret "A" | json }} here', 'replaces `{{ secret "A" | json }}` here'),
        ("see docs/how-to/nodes.md#leases.", "see [Nodes](../../how-to/nodes.md#leases)."),
    ],
)
def test_literals_in_help_become_code_and_pages_become_links(text, expected):
    assert docs_reference.markdown(text) == expected


@pytest.mark.parametrize(
    "stale", ["docs/reference/cli/secret.md", "docs/reference/cli/gone.md", "packaging/man/gone.1"]
)
def test_outdated_page_fails_the_check_until_the_docs_are_generated(tmp_path, stale):
    pages = {"docs/reference/cli/secret.md": lambda: "new", "packaging/man/secret.1": lambda: "new"}
    update_pages(tmp_path, pages, check=False)
    (tmp_path / stale).write_text("old")
    assert update_pages(tmp_path, pages, check=True) == 1
    assert (tmp_path / stale).read_text() == "old"
    update_pages(tmp_path, pages, check=False)
    assert update_pages(tmp_path, pages, check=True) == 0
