"""Generates the man pages of `strongroom` and `strongroom-agent` with argparse-manpage.

Each top-level command of `strongroom`, such as `secret`, gets its own page. The library lays out
the commands and flags. This module adds what a parser does not hold: examples and exit codes.

Sources: man-pages(7), groff_man(7).
"""

import argparse
import os
from collections.abc import Callable, Mapping
from functools import partial
from unittest import mock

from argparse_manpage.manpage import Manpage

from strongroom.agent.cli.verbs import VERBS, load_verb
from strongroom.cluster.cli.main import COMMANDS, command_module
from strongroom.cluster.cli.shared.arguments import Parser
from tools.docs_commands import (
    AGENT_EXIT_CODES,
    EXIT_CODES,
    actions_of,
    describe,
    leaves,
    sentence,
    usage,
)
from tools.docs_examples import load_examples

DIRECTORY = "packaging/man"
SUMMARY = "delivers each secret only to the nodes and services that need it"
AGENT_SUMMARY = "delivers a cluster's secrets to the services on this node"
_PLAIN_TEXT = {"COLUMNS": "10000", "PYTHON_COLORS": "0"}
"""Stops argparse's colours and wrapping. A wrapped line could begin with a dot, like a macro."""


def pages() -> dict[str, Callable[[], str]]:
    """Map each man page's path in the repository to the function that generates the page."""
    found: dict[str, Callable[[], str]] = {
        f"{DIRECTORY}/strongroom.1": overview,
        f"{DIRECTORY}/strongroom-agent.1": agent_page,
    }
    for name in COMMANDS:
        found[f"{DIRECTORY}/strongroom-{name}.1"] = partial(noun_page, name)
    return found


def overview() -> str:
    """Return the roff source of the man page strongroom(1)."""
    parser = argparse.ArgumentParser(
        "strongroom", "%(prog)s COMMAND [ARGUMENTS]", "Each command has a manual page of its own."
    )
    commands = {f"strongroom-{name}(1)": sentence(summary) for name, summary in COMMANDS.items()}
    contexts = "Contexts: which clusters these commands talk to, and as whom."
    sections = {
        "commands": _list_terms(commands),
        "files": _list_terms({"$XDG_CONFIG_HOME/strongroom": contexts}),
        "environment": _list_terms({"STRONGROOM_CONTEXT": "The context to use."}),
        "exit status": _list_terms({f"{code:d}": text for code, text in EXIT_CODES.items()}),
        "see also": ".BR strongroom\\-agent (1)",
    }
    return _render(parser, SUMMARY, sections)


def noun_page(name: str) -> str:
    """Return the man page for a top-level command, such as `secret`, with its subcommands."""
    parser = Parser(f"strongroom {name}")
    command_module(name).add_commands(parser)
    return _render_commands(parser, COMMANDS[name], {})


def agent_page() -> str:
    """Return the roff source of the man page strongroom-agent(1)."""
    parser = argparse.ArgumentParser("strongroom-agent")
    verbs = parser.add_subparsers(title="commands", required=True)
    for name, summary in VERBS.items():
        load_verb(name).add_arguments(verbs.add_parser(name, help=summary))
    codes = _list_terms({f"{code:d}": text for code, text in AGENT_EXIT_CODES.items()})
    return _render_commands(parser, AGENT_SUMMARY, {"exit status": codes})


def _render_commands(
    parser: argparse.ArgumentParser, summary: str, sections: Mapping[str, str]
) -> str:
    """Return a page whose synopsis lists every command of `parser`, and that has their examples."""
    synopsis = []
    for command, help_text in list(leaves(parser, summary)):
        command.usage = usage(command.prog, actions_of(command))
        synopsis.append(f".B {_escape(command.usage)}")
        # The library prints the summary itself, but not the epilog of a subcommand.
        _summary, *paragraphs = describe(command, help_text)
        paragraphs += [
            f"Example. {purpose}:\n.RS 2\n.EX\n{script}\n.EE\n.RE"
            for purpose, script in load_examples().get(command.prog, ())
        ]
        command.description, command.epilog = "\n\n".join(paragraphs), None
    added = {"synopsis": "\n.br\n".join(synopsis), **sections, "see also": ".BR strongroom (1)"}
    return _render(parser, summary, added)


def _render(parser: argparse.ArgumentParser, summary: str, sections: Mapping[str, str]) -> str:
    """Return the roff source of a page. `sections` maps additional headings to their source."""
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    with mock.patch.dict(os.environ, _PLAIN_TEXT):
        page = Manpage(parser, format="single-commands-section")
        page.prog, page.description = parser.prog.replace(" ", "-"), summary
        page.date, page.source, page.manual = "", "Strongroom", "Strongroom manual"
        for heading, content in sections.items():
            page.add_section(heading, "=", content)
        source = str(page)
    # Otherwise groff may print typographic quotes and tildes, which a shell does not understand.
    title, _, body = source.replace("'", "\\(aq").replace("~", "\\(ti").partition("\n")
    return f'.\\" Written by `make docs` from the parsers; do not edit.\n{title}\n.ad l\n{body}'


def _list_terms(meanings: Mapping[str, str]) -> str:
    return "\n".join(
        f".TP\n.B {_escape(term)}\n{_escape(meaning.replace('`', ''))}"
        for term, meaning in meanings.items()
    )


def _escape(text: str) -> str:
    """Keep hyphens as ASCII hyphens, so that flags can be copied from the page."""
    return text.replace("-", "\\-")
