"""The argument parser of all commands, the flags they share, and the parsing of flag values.

Error messages never repeat an unexpected argument: it may be a secret value that was typed in place
of a file name.
"""

import argparse
import re
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NoReturn, cast

from strongroom.cluster.client.defaults import DEFAULT_ADMIN_SOCKET
from strongroom.cluster.client.output import ExitCode, complain, person_reads_errors, warn
from strongroom.cluster.protocol.idle_formatter import IDLE_FORMATTER

DEFAULT_TIMEOUT_S = 30.0

_FORMAT_HELP: Final = (
    "output format (default: a table, fitted to the screen on a terminal; `table` gives the "
    "complete one)"
)
_NAMED: Final = 10
# Compiled on use, because most commands parse no number.
_NUMBER: Final = r"[0-9]{1,10}"
_ID: Final = r"-?[0-9]{1,18}"


class Parser(argparse.ArgumentParser):
    """An `ArgumentParser` that prints one-line errors and does not accept abbreviated flags."""

    def __init__(
        self,
        prog: str | None = None,
        *,
        description: str | None = None,
        epilog: str | None = None,
        add_help: bool = True,
        **inherited: Any,  # noqa: ANN401  # what argparse passes on to subparsers: such as `color`
    ) -> None:
        super().__init__(
            prog=prog,
            description=description,
            epilog=epilog,
            add_help=add_help,
            allow_abbrev=False,
            formatter_class=IDLE_FORMATTER,
            **inherited,
        )
        self._again = False
        self._words: Sequence[str] = ()
        self.asked: str | None = None
        """The subcommand that the user typed, if known. For speed, only its parser is built."""
        self.verbs: dict[str, Parser] = {}
        self._verb_dest = ""

    @property
    def actions(self) -> Sequence[argparse.Action]:
        """The argparse actions of this parser's flags and positional arguments.

        Use them only for optional hints. Argparse has no public list of them, so the result may be
        empty in a future Python.
        """
        return getattr(self, "_actions", ())

    def format_help(self) -> str:
        """Return the help text, wrapped to the terminal's width."""
        from strongroom.cluster.cli.shared.help_pages import arrange_page

        return argparse.ArgumentParser.format_help(arrange_page(self))

    def format_usage(self) -> str:
        """Return the usage text, wrapped to the terminal's width."""
        self.formatter_class = argparse.RawDescriptionHelpFormatter
        return super().format_usage()

    def add_argument(self, *words: str, **how: Any) -> argparse.Action:  # noqa: ANN401  # argparse's options
        """Add an argument as argparse does, but reject empty positional arguments by default.

        If a flag's first name is a long one, its other names are accepted, but not shown.
        """
        if not words[0].startswith("-"):
            how.setdefault("type", _positional)
        action = super().add_argument(*words, **how)
        if len(words) > 1 and words[0].startswith("--"):
            hide_spellings(action)
        return action

    def add_subparsers(self, **how: Any) -> Any:  # noqa: ANN401  # argparse's options and class
        """Add subcommands as argparse does, and expose their parsers as `self.verbs`."""
        # Without `prog`, argparse would format the usage.
        added = super().add_subparsers(prog=self.prog, **how)
        self.verbs, self._verb_dest = added.choices, added.dest
        return added

    def add_switch(self, *flags: str, **how: object) -> None:
        """Add a flag without a value, which is False unless it is given."""
        self.add_argument(*flags, action="store_true", **how)

    def add_repeatable(self, *flags: str, **how: object) -> None:
        """Add a flag that may be repeated; its values form a list, which is empty by default."""
        self.add_argument(*flags, action="append", default=[], **how)

    def parse_known_args(  # type: ignore[override]  # argparse's overloads say the same
        self, args: Sequence[str] | None = None, namespace: argparse.Namespace | None = None
    ) -> tuple[argparse.Namespace, list[str]]:
        """Parse a command line in which positional arguments and flags may be mixed.

        By default, argparse would overlook an optional positional argument that follows a flag.
        """
        self._words = args or ()
        before = None if namespace is None else argparse.Namespace(**vars(namespace))
        found, extra = super().parse_known_args(args, namespace)
        if self._again or self.verbs or all(map(_is_flag, extra)):
            return found, extra
        self._again = True
        return self.parse_known_intermixed_args(args, before)

    def error(self, message: str) -> NoReturn:
        """Print `message` with a pointer to `--help`, and exit with the status for wrong usage."""
        if message.endswith("expected one argument"):
            message += " (write --FLAG=VALUE for a value that starts with -)"
        if self.verbs and message.endswith("required: COMMAND"):
            if person_reads_errors():
                self.print_help(sys.stderr)
                raise SystemExit(ExitCode.USAGE)
            message += f"; choose from {', '.join(self.verbs)}"
        message = re.sub(r"ignored explicit argument .*", "takes no value", message)
        # Only for an argparse that no longer calls `_check_value`.
        message = re.sub(r"(?s)invalid choice: .*", "invalid choice", message)
        has_remedy = message.startswith("argument ") or "`" in message
        if has_remedy and person_reads_errors():
            raise SystemExit(complain(message, ExitCode.USAGE))
        see = " See" if message.endswith("?") else "; see"
        raise SystemExit(complain(f"{message}{see} `{self.prog} --help`", ExitCode.USAGE))

    def parse_strictly(self, words: Sequence[str], given: argparse.Namespace) -> argparse.Namespace:
        """Parse the arguments in `words`, and exit with a usage error if any is unknown.

        `given` holds values that were parsed earlier. The result includes them.
        """
        args, extra = self.parse_known_args(words, given)
        if extra:
            self._find_leaf(args).refuse_words(extra)
        return args

    def _find_leaf(self, args: argparse.Namespace) -> Parser:
        """Return the parser of the innermost subcommand, such as `ls` in `key unlock ls`."""
        verb = self.verbs.get(getattr(args, self._verb_dest, ""))
        return self if verb is None else verb._find_leaf(args)  # noqa: SLF001  # of this class

    def refuse_words(self, extra: Sequence[str]) -> NoReturn:
        """Exit with a usage error about the unexpected arguments in `extra`, with a hint."""
        from strongroom.cluster.cli.shared.habits import advise_on_habit
        from strongroom.cluster.protocol import suggestions

        flag = next((word.partition("=")[0] for word in extra if _is_flag(word)), None)
        if flag is None:
            message = f"too many arguments{advise_on_habit(self.prog, '...')}"
            if message.endswith("`"):  # another command is advised, so this one's help is no use
                raise SystemExit(complain(message, ExitCode.USAGE))
            self.error(message)
        shown = (action for action in self.actions if action.help != argparse.SUPPRESS)
        accepted = (action for action in shown if not isinstance(action, _Refused))
        known = [name for action in accepted for name in action.option_strings]
        advice = advise_on_habit(self.prog, flag) or suggestions.describe_suggestions(
            suggestions.suggest_flags(flag, known)
        )
        self.error(f"{suggestions.name_unknown_flag(flag)}{advice}")

    def _check_value(self, action: argparse.Action, value: object) -> None:
        """Reject an unknown command or choice without echoing it, because it may be a secret."""
        if action.choices is None or value in action.choices:
            return
        from strongroom.cluster.cli.shared.habits import advise_on_habit
        from strongroom.cluster.protocol.suggestions import describe_suggestions, suggest_command

        known = [str(choice) for choice in action.choices]
        if action.choices is not self.verbs:
            raise argparse.ArgumentError(action, f"invalid choice (choose from {', '.join(known)})")
        word = str(value)
        following = dict(zip(self._words, self._words[1:], strict=False)).get(word, "")
        advice = advise_on_habit(self.prog, word, following) or describe_suggestions(
            suggest_command(word, known)
        )
        self.error(f"unknown command{advice}")


def hide_spellings(flag: argparse.Action) -> None:
    """Show only the first name of a flag that was just added; the parser still accepts the others.

    This reaches help, errors, man pages and completion. tools/other_spellings.py lists the others.
    """
    flag.option_strings = flag.option_strings[:1]


def _is_flag(word: str) -> bool:
    return word.startswith("-") and word != "-"


def _positional(text: str) -> str:
    if not text:
        from strongroom.cluster.protocol.errors import InvalidName

        raise InvalidName("a name or file in this command is empty; is a variable not set?")
    return text


class _StoreAndMark(argparse.Action):
    """An argparse action that stores a flag's value, and marks the flag as explicitly given.

    For example, `--timeout 5` sets `args.timeout`, and also sets `args.timeout_given` to True.
    """

    def __call__(
        self,
        _parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: object,
        _option: str | None = None,
    ) -> None:
        setattr(namespace, self.dest, values)
        setattr(namespace, f"{self.dest}_given", True)


class _Refused(argparse.Action):
    """An argparse action for a flag that other tools support, but Strongroom does not.

    Using the flag is a usage error. Pass the error message to `add_argument` as `const`.
    """

    def __call__(
        self,
        parser: argparse.ArgumentParser,
        _namespace: argparse.Namespace,
        _values: object,
        _option: str | None = None,
    ) -> None:
        parser.error(str(self.const))


class Verbs:
    """Adds a command's subcommands (verbs). For speed, only the requested verb gets its flags."""

    def __init__(self, parser: Parser, dest: str = "verb", *, required: bool = True) -> None:
        """Prepare `parser` for subcommands.

        `dest` is the attribute of the parsed arguments that receives the subcommand's name. Each
        level of nested subcommands needs a different `dest`.
        """
        self._added = parser.add_subparsers(
            title="commands", metavar="COMMAND", dest=dest, required=required
        )
        self._verbs, self._asked = parser.verbs, parser.asked

    def add_parser(
        self,
        name: str,
        *,
        help: str,  # noqa: A002  # argparse's word
        description: str | None = None,
        epilog: str | None = None,
    ) -> Parser:
        """Add a subcommand, and return the parser to which its flags should be added.

        If the user typed a different subcommand, the result is a dummy parser that ignores all
        flags. That makes the command start faster.
        """
        if self.is_needed(name):
            self._added.add_parser(name, help=help, description=description, epilog=epilog)
            return self._verbs[name]
        return self.add_unused(name)

    def is_typed(self, name: str) -> bool:
        """Return whether the user typed this subcommand. One that is added only then is hidden."""
        return self._asked == name

    def is_needed(self, name: str) -> bool:
        """Return False if the user is known to have typed a subcommand other than `name`."""
        return self._asked in {None, name}

    def add_unused(self, name: str) -> Parser:
        """Register a subcommand that the user did not type, and return a dummy parser for it.

        Only the name is needed, so that it can be suggested after a typo.
        """
        return self._verbs.setdefault(name, _UNUSED_VERB)


class _UnusedVerb(Parser):
    """A placeholder parser for verbs that were not requested; it ignores added flags."""

    def add_argument(self, *_words: str, **_how: object) -> argparse.Action:
        return _IGNORED

    def add_mutually_exclusive_group(self, *, required: bool = False) -> Any:  # noqa: ANN401  # argparse's class
        # From a new parser each time: the groups of two verbs may contain the same flags.
        return Parser(add_help=False).add_mutually_exclusive_group(required=required)

    def add_subparsers(self, **how: Any) -> Any:  # noqa: ANN401  # argparse's options and class
        # From a new parser each time, as above.
        return Parser(add_help=False).add_subparsers(**how)

    def set_defaults(self, **_defaults: object) -> None:
        return


_IGNORED = argparse.Action([], "ignored")
_UNUSED_VERB = _UnusedVerb(add_help=False)
_UNUSED_VERB.asked = ""  # so the verbs below it are unused too


def refuse_flag(parser: Parser, flag: str, reason: str) -> None:
    """Add a flag that is always refused, with a reason instead of "unknown flag"."""
    parser.add_argument(
        flag, action=_Refused, const=reason, metavar="NAME", help=f"refused: {reason}"
    )


def add_connection(parser: Parser) -> None:
    """Add the flags of every command that talks to the API."""
    # SUPPRESS keeps the value given before the command (`strongroom --context X ...`).
    parser.add_argument(
        "--context",
        metavar="NAME",
        default=argparse.SUPPRESS,
        help="the context (cluster) to use (default: $STRONGROOM_CONTEXT, else the one chosen by "
        "`context use`)",
    )
    parser.add_argument(
        "--format",
        type=output_format,
        choices=("table", "json"),
        default="table",
        action=_StoreAndMark,
        help=_FORMAT_HELP,
    )
    parser.add_switch("-q", "--quiet", help="print names or ids only")
    parser.add_switch("-v", "--verbose", help="print the id of every request")


def add_format(parser: Parser) -> None:
    """Add `--format` to a command that does not have the flags of `add_connection`."""
    parser.add_argument(
        "--format",
        choices=("table", "json"),
        default="table",
        action=_StoreAndMark,
        help=_FORMAT_HELP,
    )


def add_engine(parser: Parser) -> None:
    """Add the flag that chooses the storage engine of a new or restored cluster."""
    parser.add_argument(
        "--engine",
        choices=("sqlite", "etcd"),
        required=True,
        help="the storage engine: sqlite for a single manager, with nothing to install; etcd for "
        "several managers",
    )


def add_admin_socket(parser: Parser) -> None:
    """Add the flag that names the local manager's admin socket."""
    parser.add_argument(
        "--admin-socket",
        metavar="PATH",
        default=DEFAULT_ADMIN_SOCKET,
        help=f"the local manager's admin socket (default: {DEFAULT_ADMIN_SOCKET})",
    )


def add_join_addresses(parser: Parser, *, required: bool = True) -> None:
    """Add `--manager`, for the addresses at which a new manager or operator joins."""
    from strongroom.cluster.protocol.addresses import join_address
    from strongroom.cluster.protocol.parsing import flag

    parser.add_argument(
        "--manager",
        action="append",
        required=required,
        type=flag(join_address),
        metavar="HOST:7444",
        help="a manager's join address, by default on port 7444; repeatable",
    )


def add_connection_or_admin_socket(parser: Parser) -> None:
    """Add the flags of a command that talks to the API or, as root, to a local admin socket."""
    add_connection(parser)
    parser.add_argument(
        "--admin-socket",
        metavar="PATH",
        nargs="?",
        const=DEFAULT_ADMIN_SOCKET,
        help="use the admin socket of this machine's manager instead of a context; needs root, "
        f"and works when no operator can connect (default PATH: {DEFAULT_ADMIN_SOCKET})",
    )


def set_api_handler(
    parser: Parser, run: Callable[[argparse.Namespace], int | None], *, admin_socket: bool = False
) -> None:
    """Set a subcommand's handler function, and add the flags for connecting to the API.

    If `admin_socket` is true, also add `--admin-socket`, with which root connects to the local
    manager.
    """
    if admin_socket:
        add_connection_or_admin_socket(parser)
    else:
        add_connection(parser)
    parser.set_defaults(run=run)


def add_waiting(parser: Parser) -> None:
    """Add the flags of commands that wait until the nodes have applied a change."""
    parser.add_argument(
        "--timeout",
        type=duration,
        default=DEFAULT_TIMEOUT_S,
        action=_StoreAndMark,
        metavar="TIME",
        help="how long to wait for the nodes; after the timeout the command exits with 4 and "
        "the change continues (default: 30s, longer while a program restarts or is "
        "notified, and no limit for a staged rollout); if a restarted program is running "
        "and is only still being watched for a crash, the command warns instead",
    )
    parser.set_defaults(timeout_given=False)
    parser.add_switch("--detach", help="do not wait for the nodes")


def add_consent(parser: Parser, change: str) -> None:
    """Add `--dry-run` and `--yes` to a command that asks for confirmation.

    `change` names the command's action in the help texts of both flags.
    """
    consent = parser.add_mutually_exclusive_group()
    consent.add_argument(
        "--dry-run",
        action="store_true",
        help=f"only show the effects of {change}, and change nothing",
    )
    consent.add_argument("--yes", action="store_true", help=f"confirm {change} without a prompt")


def add_signing_policy(parser: Parser, *, change: bool) -> None:
    """Add `--signed-by`, which requires signed container images.

    For an update command, pass `change=True` to add `--signed-by-rm`, `--dry-run` and `--yes` too.
    """
    parser.add_repeatable(
        "--signed-by",
        metavar="TEAM",
        help="mount the files only for images signed by a member of this team; teams that are "
        "already required stay required; repeatable; admins only",
    )
    if change:
        parser.add_repeatable(
            "--signed-by-rm",
            metavar="TEAM",
            help="stop requiring this team's signature; repeatable; admins only",
        )
        add_consent(parser, "the change")


def add_reservation(parser: Parser, subject: str) -> None:
    """Add `--reserve`; `subject` describes the affected nodes in the flag's help text."""
    parser.add_repeatable(
        "--reserve",
        metavar="KEY=VALUE",
        help=f"reserve {subject} for services with this label; only operators who control the "
        "label can then put it on a service; repeatable: a service needs one of the labels",
    )


def add_confinement(parser: Parser, *, change: bool) -> None:
    """Add `--confine`, which limits a secret to certain nodes.

    If `change` is true, also add `--confine-rm`.
    """
    parser.add_repeatable(
        "--confine",
        metavar="CONSTRAINT",
        help="deliver the secret only to nodes that satisfy this, such as node.labels.env==prod, "
        "whichever service refers to it; repeatable: all must hold",
    )
    if change:
        parser.add_repeatable(
            "--confine-rm",
            metavar="CONSTRAINT",
            help="remove this constraint of the secret; repeatable",
        )


class _EachKeyOnce(argparse.Action):
    """Collects KEY=VALUE pairs, and rejects a key that is given two different values."""

    def __call__(
        self,
        _parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: object,
        _option: str | None = None,
    ) -> None:
        """Append a KEY=VALUE pair to the flag's list; fail if the key already has another value."""
        pairs: list[tuple[str, str]] = getattr(namespace, self.dest)
        key, value = cast("tuple[str, str]", values)
        if dict(pairs).get(key, value) != value:
            raise argparse.ArgumentError(self, f"{key} has two values; a label has one")
        setattr(namespace, self.dest, [*pairs, (key, value)])


def add_labels(parser: Parser, *flags: str, help_text: str = "set a label") -> None:
    """Add a repeatable KEY=VALUE flag, named `-l` and `--label` unless `flags` is given."""
    parser.add_argument(
        *(flags or ("-l", "--label")),
        type=label,
        action=_EachKeyOnce,
        default=[],
        metavar="KEY=VALUE",
        help=help_text,
    )


def add_label_change(parser: Parser, noun: str) -> None:
    """Add `--label-add`, `--label-rm` and the other arguments that change labels.

    `noun` is "secret" or "config", and appears in the help text.
    """
    parser.description = (
        f"Labels decide which deployers may use a {noun}. They do not decide which services "
        "receive it: each service's spec does. A change that removes a deployer's access is "
        f"refused while a service in that deployer's scope uses the {noun}, unless you pass "
        "--keep-services."
    )
    parser.add_argument(
        "labels",
        type=label,
        nargs="*",
        metavar="KEY=VALUE",
        help=argparse.SUPPRESS,
    )
    add_labels(parser, "--label-add", "--add")
    parser.add_repeatable(
        "--label-rm",
        "--remove",
        dest="remove",
        metavar="KEY",
        help="remove a label: KEY, or KEY=VALUE if it has this value",
    )
    parser.add_switch(
        "--keep-services",
        help=f"let services keep the {noun} even if their deployers may no longer use it",
    )


def not_empty(text: str) -> str:
    """Parse a filter, restriction or check, so that an unset variable cannot leave it out."""
    if not text:
        raise argparse.ArgumentTypeError("is empty; is a variable not set?")
    return text


def label(text: str) -> tuple[str, str]:
    """Return key and value of `KEY=VALUE`."""
    key, equals, value = text.partition("=")
    if not key or not equals:
        raise argparse.ArgumentTypeError("a label has the form KEY=VALUE")
    return key, value


def output_format(text: str) -> str:
    """Parse `--format`, accepting Docker's `{{json .}}` as an alias for `json`."""
    if "{{" not in text:
        return text
    if re.fullmatch(r"\{\{\s*json\s+\.\s*\}\}", text):
        return "json"
    raise argparse.ArgumentTypeError(
        "takes table or json, no templates; for names use -q, for other fields `--format json` "
        "and jq"
    )


def describe_absent(owner: str, noun: str, entry: str, present: Iterable[str]) -> str:
    """Return the message that an entry cannot be removed, because it does not exist.

    The form is "{owner} has no {noun} {entry}; it has {present}". An example is "service web has no
    label env; it has team". Similar entries are listed first.
    """
    from strongroom.cluster.protocol.name_lists import join_first

    stem = re.split("[=:]", entry.lower())[0]
    names = sorted(present, key=lambda name: not name.lower().startswith(stem))
    return f"{owner} has no {noun} {entry}; it has {join_first(names, _NAMED) or 'none'}"


def warn_of_absent(owner: str, absent: Iterable[str], labels: Mapping[str, str]) -> None:
    """Warn that the labels in `absent` cannot be removed, because they are not set.

    `owner` names the object, such as "service web". `labels` holds the labels that the object has.
    """
    for entry in absent:
        warn(describe_absent(owner, "label", entry, map("=".join, labels.items())))


def duration(text: str) -> float:
    """Parse a duration such as `30s`, `500ms`, `1h30m`, `7d` or `30`, and return seconds."""
    from strongroom.cluster.protocol.parsing import duration_s, flag

    return flag(duration_s)(text)


def count(text: str) -> int:
    """Parse a flag's value as a non-negative integer."""
    if re.fullmatch(_NUMBER, text) is None:
        raise argparse.ArgumentTypeError("takes a whole number")
    return int(text)


def positive(text: str) -> int:
    """Parse a flag's value as a positive integer."""
    number = count(text)
    if number == 0:
        raise argparse.ArgumentTypeError("takes a whole number of at least 1")
    return number


def user_id(text: str) -> int:
    """Parse a numeric uid or gid; the manager checks its range."""
    if re.fullmatch(_ID, text) is None:
        raise argparse.ArgumentTypeError("takes a numeric id; names can differ between nodes")
    return int(text)


def on_terminal() -> bool:
    """Return whether standard error is a terminal, on which progress can be displayed."""
    return sys.stderr.isatty()
