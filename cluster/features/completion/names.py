"""Prints the object or context names that can complete a command line, for tab completion.

The shell may kill this process at any moment, and discards its error output. So the process writes
no files, and does not renew the operator's certificate.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from strongroom.cluster.cli.main import command_module
from strongroom.cluster.cli.shared.arguments import Parser, add_connection
from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.context_files import ContextFiles, Seen, read_settings
from strongroom.cluster.client.output import say
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.api import configs, nodes, secrets, services, teams
from strongroom.cluster.protocol.errors import InvalidName
from strongroom.cluster.protocol.ids import check_name

_KINDS: Final = ("secret", "config", "service", "node", "team")
_EQUALS: Final = re.compile(r"\0?([=:])\0?")
"""Matches `=` and `:`, which bash splits off as separate words."""
_SOURCE: Final = re.compile(r"(?:.*,)?(?:source|src)=")


class Wanted(NamedTuple):
    """Describes the name that the user is trying to complete with the Tab key.

    `kind` is the type of object, such as a secret. `prefix` is the part typed so far. `context`
    selects the cluster to ask.
    """

    kind: str
    prefix: str
    context: str | None


class _ReadOnlyConnection(Connection):
    def _renew(self) -> None:
        """Skip the automatic renewal of the operator's certificate.

        The shell may kill this process during a renewal, which could leave the operator without a
        valid certificate.
        """

    def _remember(self, seen: Seen) -> None:
        self._seen = seen


def print_names(words: Sequence[str]) -> None:
    """Print the names that can complete the last of `words`, one per line.

    `words` is the command line so far, without the leading `strongroom`.
    """
    if (wanted := find_wanted(words)) is None:
        return
    files = ContextFiles(read_settings())
    # The shell replaces its last word. Except in bash, that includes `source=` or `--secret=`.
    lead = words[-1].removesuffix(wanted.prefix) if words[-1] != "=" else ""
    for name in files.names() if wanted.kind == "context" else _fetch_names(files, wanted):
        # Bash puts a name on the command line unquoted, so a manager must not choose its signs.
        with suppress(InvalidName):
            if check_name(name).startswith(wanted.prefix):  # not every list takes a prefix
                say(lead + name)


def find_wanted(words: Sequence[str]) -> Wanted | None:
    """Return which type of name can complete the last of the command line's `words`.

    Returns None if the command does not expect the name of an existing object there.
    """
    *typed, prefix = _EQUALS.sub(r"\1", "\0".join(words)).split("\0")
    if prefix.startswith("--") and "=" in prefix:
        *typed, prefix = [*typed, *prefix.split("=", 1)]
    if typed[-1:] == ["--context"]:
        return Wanted("context", prefix, None)
    parser = Parser()
    add_connection(parser)
    parser.add_argument("--service")  # of `strongroom-agent`, whose parsers are not loaded here
    arguments: list[str] = []
    context, awaited = None, None  # `awaited`: the flag whose value comes next
    for word in _split_flags(typed):
        if word == "--admin-socket":  # may be of another cluster than the context
            return None
        if word.startswith("-") and word != "-":
            flag = next(
                (action for action in parser.actions if word in action.option_strings), None
            )
            awaited = flag.dest if flag is not None and flag.nargs != 0 else None
        elif awaited is not None:
            context = word.strip("'\"") if awaited == "context" else context
            awaited = None
        else:
            arguments.append(word)
            if len(arguments) == 2 and arguments[0] in _KINDS:  # noqa: PLR2004  # noun and verb
                parser = _build_parser(*arguments)
    if awaited is not None:
        kind = awaited.removesuffix("_add").removesuffix("_rm")
        if kind in {"secret", "config"} and (source := _SOURCE.match(prefix)):
            prefix = prefix[source.end() :]
    else:
        kind = arguments[0] if _takes_name(parser, arguments) else ""
    return Wanted(kind, prefix, context) if kind in _KINDS and "=" not in prefix else None


def _split_flags(words: Iterable[str]) -> Iterator[str]:
    for word in words:
        yield from word.split("=", 1) if word.startswith("--") else [word]


def _build_parser(noun: str, verb: str) -> Parser:
    """Return the parser for `strongroom NOUN VERB`, or an empty parser for an unknown command."""
    parser = Parser()
    parser.asked = verb
    command_module(noun).add_commands(parser)
    return parser.verbs.get(verb) or Parser()


def _takes_name(parser: Parser, arguments: Sequence[str]) -> bool:
    """Return whether the next positional argument is the name of an existing object."""
    first = next((action.dest for action in parser.actions if not action.option_strings), "")
    return first == "names" or (
        first == "name" and arguments[2:] == [] and "create" not in arguments
    )


def _fetch_names(files: ContextFiles, wanted: Wanted) -> Iterator[str]:
    connection = _ReadOnlyConnection(files, files.chosen(wanted.context), Clock(), Entropy())
    pages, prefix = connection.pages, wanted.prefix
    match wanted.kind:
        case "secret":
            for of_secrets in pages(secrets.list_secrets(prefix=prefix)):
                yield from (secret["name"] for secret in of_secrets["secrets"])
        case "config":
            for of_configs in pages(configs.list_configs(prefix=prefix)):
                yield from (config["name"] for config in of_configs["configs"])
        case "service":
            for of_services in pages(services.list_services()):
                yield from (service["name"] for service in of_services["services"])
        case "team":
            yield from (team["name"] for team in connection.send(teams.list_teams())["teams"])
        case _:
            for of_nodes in pages(nodes.list_nodes()):
                yield from (node["name"] for node in of_nodes["nodes"])
