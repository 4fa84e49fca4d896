"""Reads the commands of `strongroom` and `strongroom-agent` from their parsers.

The command reference, the man pages and the completion scripts are built from argparse's `Action`
objects, because the output of `--help` differs between Python versions.
"""

import argparse
from collections.abc import Iterator

from strongroom.agent.cli.verbs import VERBS, load_verb
from strongroom.agent.output import FAILED, NOT_FOUND_OR_NOT_PERMITTED, OK, TIMED_OUT, USAGE
from strongroom.cluster.cli.main import COMMANDS, command_module
from strongroom.cluster.cli.shared.arguments import (
    Parser,
)
from strongroom.cluster.client.output import ExitCode

EXIT_CODES = {
    ExitCode.DONE: "done",
    ExitCode.FAILED: "failed or refused",
    ExitCode.USAGE: "wrong usage",
    ExitCode.NOT_PERMITTED: "not permitted or not authenticated",
    ExitCode.STILL_WAITING: "timed out while waiting; the change continues",
    ExitCode.UNAVAILABLE: "no manager is available: unreachable, locked, no quorum",
    ExitCode.STOPPED: "the change was paused or rolled back; see `strongroom rollout`",
    ExitCode.INTERRUPTED: "interrupted",
}
AGENT_EXIT_CODES = {
    OK: "done",
    FAILED: "failed or refused",
    USAGE: "wrong usage",
    NOT_FOUND_OR_NOT_PERMITTED: "not found or not permitted; the two cannot be told apart",
    TIMED_OUT: "`exec`: the service's secrets were not mounted in time",
    ExitCode.INTERRUPTED.value: "interrupted",
}

Tree = Iterator[tuple[argparse.ArgumentParser, str]]


def commands() -> list[str]:
    """Return every command, `strongroom secret create` for example."""
    return [leaf.prog for parser, summary in _parsers() for leaf, _help in leaves(parser, summary)]


def _parsers() -> Tree:
    yield from operator_parsers()
    yield from agent_parsers()


def operator_parsers() -> Tree:
    """Yield (parser, summary) for each top-level command of `strongroom`, such as `secret`."""
    for name, summary in COMMANDS.items():
        parser = Parser(f"strongroom {name}", description=summary.capitalize() + ".")
        command_module(name).add_commands(parser)
        yield parser, summary


def agent_parsers() -> Tree:
    """Yield (parser, summary) for each subcommand of `strongroom-agent`, such as `exec`."""
    for name, summary in VERBS.items():
        verb = argparse.ArgumentParser(prog=f"strongroom-agent {name}")
        load_verb(name).add_arguments(verb)
        yield verb, summary


def actions_of(parser: argparse.ArgumentParser) -> list[argparse.Action]:
    """Return the arguments of `parser`, except `--help` and arguments hidden from the help."""
    actions = parser._actions  # noqa: SLF001  # argparse has no public way to list them
    return [
        action
        for action in actions
        if not isinstance(action, argparse._HelpAction) and action.help != argparse.SUPPRESS  # noqa: SLF001  # as above
    ]


def leaves(parser: argparse.ArgumentParser, summary: str) -> Tree:
    """Walk the tree of subcommands under `parser`, and yield each command that can be run.

    Each item is (the command's parser, its one-line help). `summary` is the help for `parser`
    itself.
    """
    for action in actions_of(parser):
        if isinstance(action, argparse._SubParsersAction):  # noqa: SLF001  # as above
            if not action.required:  # the noun is a command too
                yield parser, summary
            helps = {choice.dest: choice.help or "" for choice in action._choices_actions}  # noqa: SLF001  # as above
            for name, leaf in action.choices.items():
                yield from leaves(leaf, helps.get(name, ""))
            return
    yield parser, summary


def usage(prog: str, actions: list[argparse.Action]) -> str:
    """Return a command's usage line, which names only the required flags."""
    flags = [action for action in actions if action.option_strings]
    needed = [named(action).rpartition(", ")[2] for action in flags if action.required]
    others = ["[flags]"] * (len(needed) < len(flags))
    words = [positional(action) for action in actions if not action.option_strings]
    if any("after --" in meaning_of(action) for action in actions if action not in flags):
        words.insert(0, "--")
    return " ".join([prog, *needed, *others, *words])


def positional(action: argparse.Action) -> str:
    """Return an argument, or the value of a flag, as a usage line shows it."""
    name = _metavar(action)
    match action.nargs:
        case "?" | argparse.PARSER:
            return f"[{name}]"
        case "+":
            return f"{name} [{name} ...]"
        case "*" | argparse.REMAINDER:
            return f"[{name} ...]"
        case _:
            return name


def _metavar(action: argparse.Action) -> str:
    if action.choices is not None and not action.metavar:
        return "{" + ",".join(map(str, action.choices)) + "}"
    return str(action.metavar or action.dest.upper())


def named(action: argparse.Action) -> str:
    """Return a flag as shown in help, such as `--name NAME`, or "" for a positional argument."""
    names = ", ".join(action.option_strings)
    return f"{names} {positional(action)}" if names and action.nargs != 0 else names


def meaning_of(action: argparse.Action) -> str:
    """Return an argument's help text, with its default filled in."""
    return (action.help or "") % {"default": action.default, "prog": ""}


def sentence(text: str) -> str:
    """Return a line of help as a sentence."""
    return f"{text[:1].upper()}{text[1:]}."


def describe(parser: argparse.ArgumentParser, summary: str) -> Iterator[str]:
    """Yield the paragraphs that describe a command, without the examples of its `--help`."""
    yield sentence(summary)
    for text in filter(None, (parser.description, parser.epilog)):
        for paragraph in text.strip().split("\n\n"):
            repeats_summary = paragraph.rstrip(".").lower() == summary.lower()
            if not repeats_summary and not paragraph.startswith("examples:"):
                yield sentence(" ".join(paragraph.split()).removesuffix("."))
