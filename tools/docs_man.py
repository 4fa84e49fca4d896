"""Generates the man pages of `strongroom` and `strongroom-agent` from their argument parsers.

Each top-level command of `strongroom`, such as `secret`, gets its own page.

Sources: man-pages(7), groff_man(7).
"""

import argparse
from collections.abc import Callable, Iterator

from strongroom.cluster.cli.main import COMMANDS, command_module
from strongroom.cluster.cli.shared.arguments import Parser
from tools.docs_commands import (
    AGENT_EXIT_CODES,
    EXIT_CODES,
    actions_of,
    agent_parsers,
    describe,
    leaves,
    meaning_of,
    named,
    positional,
    sentence,
    usage,
)
from tools.docs_examples import load_examples

DIRECTORY = "packaging/man"
SUMMARY = "delivers each secret only to the nodes and services that need it"
AGENT_SUMMARY = "delivers a cluster's secrets to the services on this node"


def pages() -> dict[str, Callable[[], str]]:
    """Map each man page's path in the repository to the function that generates the page."""
    found: dict[str, Callable[[], str]] = {
        f"{DIRECTORY}/strongroom.1": overview,
        f"{DIRECTORY}/strongroom-agent.1": agent_page,
    }
    for name in COMMANDS:
        found[f"{DIRECTORY}/strongroom-{name}.1"] = lambda name=name: noun_page(name)  # type: ignore[misc]  # bound now, not at the call
    return found


def overview() -> str:
    """Return the roff source of the man page strongroom(1)."""
    lines = [*_head("strongroom", SUMMARY), ".SH SYNOPSIS", ".B strongroom", "COMMAND [ARGUMENTS]"]
    lines += [".SH DESCRIPTION", _text("Each command has a manual page of its own.")]
    for name, summary in COMMANDS.items():
        lines += [".TP", f".BR strongroom\\-{_text(name)} (1)", _text(sentence(summary))]
    lines += [
        ".SH FILES",
        ".TP",
        ".I $XDG_CONFIG_HOME/strongroom",
        _text("Contexts: which clusters these commands talk to, and as whom."),
        ".SH ENVIRONMENT",
        ".TP",
        ".B STRONGROOM_CONTEXT",
        "The context to use.",
    ]
    codes = {int(code): text for code, text in EXIT_CODES.items()}
    return _page([*lines, *_codes(codes), ".SH SEE ALSO", ".BR strongroom\\-agent (1)"])


def noun_page(name: str) -> str:
    """Return the man page for one top-level command ("noun"), such as `secret` or `node`.

    The page also covers all subcommands.
    """
    summary = COMMANDS[name]
    parser = Parser(f"strongroom {name}")
    command_module(name).add_commands(parser)
    lines = [*_head(f"strongroom-{name}", summary), *_commands(list(leaves(parser, summary)))]
    return _page([*lines, ".SH SEE ALSO", ".BR strongroom (1)"])


def agent_page() -> str:
    """Return the roff source of the man page strongroom-agent(1)."""
    lines = [*_head("strongroom-agent", AGENT_SUMMARY), *_commands(list(agent_parsers()))]
    return _page([*lines, *_codes(AGENT_EXIT_CODES), ".SH SEE ALSO", ".BR strongroom (1)"])


def _head(name: str, summary: str) -> list[str]:
    return [
        '.\\" Written by `make docs` from the parsers; do not edit.',
        f'.TH "{name.upper()}" "1" "" "Strongroom" "Strongroom manual"',
        ".ad l",
        ".SH NAME",
        f"{_text(name)} \\- {_text(summary)}",
    ]


def _commands(found: list[tuple[argparse.ArgumentParser, str]]) -> Iterator[str]:
    yield ".SH SYNOPSIS"
    for parser, _help in found:
        yield f".B {_text(usage(parser.prog, actions_of(parser)))}"
        yield ".br"
    yield ".SH DESCRIPTION"
    for parser, help_text in found:
        yield f'.SS "{_text(parser.prog)}"'
        for paragraph in describe(parser, help_text):
            yield from (".PP", _text(paragraph))
        for action in actions_of(parser):
            yield ".TP"
            yield f".B {_text(named(action) or positional(action))}"
            yield _text(meaning_of(action)) or "\\&"
        for purpose, script in load_examples().get(parser.prog, ()):
            yield from (".PP", _text(f"Example. {purpose}:"), ".RS 2", ".EX")
            yield from map(_code, script.splitlines())
            yield from (".EE", ".RE")


def _code(line: str) -> str:
    """Escape a shell line, keeping its indentation and its ASCII quotes and tildes."""
    indentation = line.removesuffix(line.lstrip())
    return indentation + _text(line).replace("'", "\\(aq").replace("~", "\\(ti")


def _codes(codes: dict[int, str]) -> Iterator[str]:
    yield ".SH EXIT STATUS"
    for code, meaning in codes.items():
        yield from (".TP", f".B {int(code)}", _text(meaning.replace("`", "")))


def _text(text: str) -> str:
    """Escape `text` so that roff prints it literally.

    Backslashes, quotes and a leading dot lose their special meaning. Hyphens stay ASCII hyphens, so
    that flags can be copied from the man page.
    """
    escaped = " ".join(text.split()).replace("\\", "\\e").replace("-", "\\-").replace('"', "\\(dq")
    return f"\\&{escaped}" if escaped.startswith((".", "'")) else escaped


def _page(lines: list[str]) -> str:
    return "\n".join([*lines, ""])
