"""The commands of `strongroom-agent` and their flags.

Each command has a module with `add_arguments(parser)` and `run(arguments) -> exit code`. Only the
module of the chosen command is imported, for a fast start. `get`, `ls`, `exec` and `doctor` need
only the standard library, so they also run from a zipapp.
"""

import argparse
import importlib
import re
import sys
from collections.abc import Sequence
from typing import Final, NoReturn, Protocol, cast

from strongroom import __version__
from strongroom.agent.cli import features
from strongroom.agent.output import FAILED, USAGE, fail

VERBS = {
    "run": "run the agent",
    "join": "join this node to a cluster",
    "trust": "get a new key and trust the cluster again, with a token for this node",
    "get": "print one of this service's secrets",
    "ls": "list this service's secrets",
    "export": "list a service's files, or write one to a pipe to store it again after a restore",
    "exec": "run a program as a service, isolated",
    **features.VERBS,
}
_REPEATED: Final = re.compile(r"(invalid (?:choice|\w+ value)): .*?(?= \(choose from|$)", re.DOTALL)
"""The part of argparse's messages that quotes an argument."""
_DESCRIPTION = "Delivers a cluster's secrets to the services on this node, in memory only."


class _Parser(argparse.ArgumentParser):
    """A parser whose errors never repeat an argument: it may be a token, and errors are logged."""

    def error(self, message: str) -> NoReturn:
        """Print the usage and the message, and exit with the usage code."""
        kind, _, words = message.partition(": ")
        if kind == "unrecognized arguments":
            flags = [word.partition("=")[0] for word in words.split() if word.startswith("-")]
            message = f"unknown flag {flags[0]}" if flags else "too many arguments"
            if flags[:1] == ["--token"]:
                message += "; other users see arguments, so name a file with --token-file"
        else:
            message = _REPEATED.sub(r"\1", message)
        if sys.stderr is not None:
            self.print_usage(sys.stderr)
        raise SystemExit(fail(f"{message}; see `{self.prog} --help`", USAGE))


class Verb(Protocol):
    """The functions of a command's module."""

    def add_arguments(self, parser: argparse.ArgumentParser) -> None:
        """Declare the command's flags and arguments."""
        ...

    def run(self, arguments: argparse.Namespace) -> int:
        """Run the command and return the exit code."""
        ...


def dispatch(words: Sequence[str]) -> int:
    """Run the command in `words` and return its exit code: 0, 1 for a failure, or its own.

    Raises SystemExit with 2 for wrong usage.
    """
    if words == ["version"]:
        words = ["--version"]
    elif words[:1] == ["help"]:
        words = [*words[1:], "--help"]
    elif words and words[0].startswith(("--format", "--socket", "-q", "--quiet")):
        from strongroom.cluster.protocol.parsing import command_first

        command, flags, rest = command_first(words, 1, ("--format", "--socket"), ("-q", "--quiet"))
        words = [*command, *(word for flag in flags for word in flag), *rest]
    chosen = words[0] if words and words[0] in VERBS else None
    if words and chosen is None and not words[0].startswith("-"):
        sys.exit(fail(f"unknown command{_near(words[0])}; see `strongroom-agent --help`", USAGE))
    parser = _Parser(prog="strongroom-agent", description=_DESCRIPTION, allow_abbrev=False)
    parser.add_argument("--version", action="version", version=f"%(prog)s {__version__}")
    verbs = parser.add_subparsers(dest="verb", metavar="COMMAND", required=True)
    verb: Verb | None = None
    for name in [chosen] if chosen else VERBS:  # only the help needs them all
        summary = VERBS[name]
        subparser = verbs.add_parser(
            name, help=summary, description=summary.capitalize() + ".", allow_abbrev=False
        )
        if name == chosen:
            verb = load_verb(name)
            verb.add_arguments(subparser)
    try:
        arguments = parser.parse_args(words)
    except SystemExit as ended:
        if not ended.code:  # after --help or --version: flush the output and handle its errors
            from strongroom.agent.output import print_result

            ended.code = print_result("")
        raise
    if verb is None:
        return FAILED
    return verb.run(arguments)


def _near(word: str) -> str:
    from difflib import get_close_matches

    near = {"list": ["ls"]}.get(word) or get_close_matches(word, VERBS, 1)
    return f", did you mean `{near[0]}`?" if near else ""


def load_verb(name: str) -> Verb:
    """Import the module of one of `VERBS`. Exits if this build or system cannot run it."""
    if sys.platform != "linux":
        from strongroom.cluster.protocol.platform import NOT_LINUX

        sys.exit(fail(NOT_LINUX))
    pattern = features.VERB_MODULE if name in features.VERBS else "strongroom.agent.cli.{}"
    module = pattern.format(name)
    try:
        return cast("Verb", importlib.import_module(module))
    except ModuleNotFoundError as error:
        if error.name not in {module, module.rpartition(".")[0]}:
            raise
        sys.exit(fail("this build has no such command; install the package `strongroom`"))
