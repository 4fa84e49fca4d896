"""Generates the command reference of `strongroom` and `strongroom-agent` from their parsers.

The page is built from argparse's `Action` objects, because the output of `--help` differs between
Python versions.
"""

import argparse
import re
import textwrap
from collections.abc import Iterator

from strongroom.agent.cli.verbs import VERBS, load_verb
from strongroom.agent.output import FAILED, NOT_FOUND_OR_NOT_PERMITTED, OK, TIMED_OUT, USAGE
from strongroom.cluster.cli.main import COMMANDS, command_module
from strongroom.cluster.cli.shared.arguments import (
    Parser,
    add_connection,
    add_connection_or_admin_socket,
    add_waiting,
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
_SIGNALS_AND_OUTPUT = """\
## Signals and lost output

| event | result |
|---|---|
| Ctrl-C under bash, dash, zsh, fish or BusyBox | the command dies of SIGINT, so a loop stops too |
| Ctrl-C under another caller | exit code 130; or death by SIGINT, if Python is still starting |
| SIGTERM | the command removes a file that it has not finished, and dies of SIGTERM |
| the reader closes the pipe, as `head` does | exit code 1, without a message |
| standard output cannot be written | one error line, and exit code 1 |
| standard error cannot be written | the command continues |

None of these undoes a change that is already stored. Servers, such as a manager or `ui`, exit with
0 after Ctrl-C. `exec` and `dev` [pass signals to their program](../design/exec.md#job-control)."""
AGENT_EXIT_CODES = {
    OK: "done",
    FAILED: "failed or refused",
    USAGE: "wrong usage",
    NOT_FOUND_OR_NOT_PERMITTED: "not found or not permitted; the two cannot be told apart",
    TIMED_OUT: "`exec`: the service's secrets were not mounted in time",
    ExitCode.INTERRUPTED.value: "interrupted",
}

_REPEATED = re.compile(r"(\S+) \[\1 \.\.\.\]")
"""Matches `NAME [NAME ...]`, the notation for a repeatable argument in a usage line."""
_MANY_FLAGS = 12
"""If two commands share more flags than this, the reference lists those flags only once.

The second command's entry refers to the first command, and lists only the differences.
"""

Tree = Iterator[tuple[argparse.ArgumentParser, str]]


def commands_page() -> str:
    """Return the Markdown page that lists all commands of `strongroom` and `strongroom-agent`."""
    connection, others = Parser("connection", add_help=False), Parser("others", add_help=False)
    add_connection(connection)
    add_connection_or_admin_socket(others)
    add_waiting(others)
    common = {action.dest for action in actions_of(connection)}
    lines = [
        "# Commands",
        "",
        "Every command with its flags, which `--help` and `man strongroom-secret` explain. Written",
        "by `make docs` from the parsers; do not edit.",
        "",
        "Values, tokens and keys come from files or standard input, never from arguments. Contexts",
        "are in `$XDG_CONFIG_HOME/strongroom`, by default `~/.config/strongroom`.",
        "",
        "On a terminal, tables are shortened to fit, times are relative, unset fields are left",
        "out, and states are coloured unless `NO_COLOR` is set. That layout may change. A pipe and",
        "`--format table` get the stable one.",
        "",
        "Each command that uses a context has the first four of these flags; the others are listed",
        "where they are accepted:",
        "",
        *_table(actions_of(connection)),
        *_rows([action for action in actions_of(others) if action.dest not in common]),
    ]
    for title, parsers in _sections():
        lines += ["", f"## {title}", "", "```text"]
        before: dict[str, list[str]] = {}
        for leaf, help_text in (command for pair in parsers for command in leaves(*pair)):
            lines += _entry(title, leaf, help_text, _optional(leaf, common), before)
        lines.append("```")
    lines += [
        "",
        "## Exit codes",
        "",
        *_codes(),
        "",
        "`strongroom-agent exec` ends with its program's own code, with 128 and the number of the",
        "signal that ended it, with 125 to 127 if the program could not be started, or with 75 if",
        "its service got a new mount, so that the program must start again. It also ends with 125",
        "if it [lost the program's output](../design/exec.md#in-scripts).",
        "",
        _SIGNALS_AND_OUTPUT,
    ]
    return "\n".join([*lines, ""])


def _sections() -> Iterator[tuple[str, list[tuple[argparse.ArgumentParser, str]]]]:
    """Yield the title and the argument parsers for each section of the command reference.

    The first section has the `strongroom` commands without subcommands. Each command group, such as
    `strongroom secret`, then has its own section, and `strongroom-agent` comes last.
    """
    found = list(operator_parsers())
    nouns = [command for command in found if list(leaves(*command)) != [command]]
    yield "strongroom", [command for command in found if command not in nouns]
    for noun in nouns:
        yield noun[0].prog, [noun]
    yield "strongroom-agent", list(agent_parsers())


def _entry(
    title: str,
    leaf: argparse.ArgumentParser,
    help_text: str,
    flags: list[str],
    before: dict[str, list[str]],
) -> Iterator[str]:
    """Yield the lines of one command's entry in the reference: usage, summary and flags.

    `leaf` is the command's parser. `title` is the section's title, such as "strongroom secret". The
    usage line does not repeat it.

    `before` has the flags of the section's earlier commands. This function adds the current command
    to it. If an earlier command shares many flags, the entry lists only the differences.
    """
    needed = [action for action in actions_of(leaf) if action.required or not action.option_strings]
    call = _REPEATED.sub(r"\1...", usage(leaf.prog, needed).removeprefix(title).strip())
    yield f"{call:<34}  {help_text}"
    name, listed = leaf.prog.removeprefix(title).strip(), " ".join(flags)
    for other, known in before.items():
        if len(shared := set(known) & set(flags)) > _MANY_FLAGS:
            missing = " ".join(flag for flag in known if flag not in shared)
            more = " ".join(flag for flag in flags if flag not in shared)
            listed = f"the flags of {other}, without {missing}, and {more}"
    before[name] = flags
    yield from textwrap.wrap(
        listed, 100, initial_indent="    ", subsequent_indent="    ", break_on_hyphens=False
    )


def _optional(leaf: argparse.ArgumentParser, common: set[str]) -> list[str]:
    """Return the optional flags of the command whose parser is `leaf`.

    `common` names the flags for connecting to a cluster, which most commands share. They are left
    out, unless the command has only some of them.
    """
    actions = [action for action in actions_of(leaf) if action.option_strings]
    uses_context = common <= {action.dest for action in actions}
    return [
        next(flag for flag in action.option_strings if flag.startswith("--"))
        for action in actions
        if not action.required and not (uses_context and action.dest in common)
    ]


def _cell(text: str) -> str:
    return text.replace("|", "\\|")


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


def _codes() -> list[str]:
    """Return a Markdown table of the exit codes of `strongroom` and `strongroom-agent`.

    The agent gets a separate row only where the same code has a different meaning.
    """
    own = {int(code): meaning for code, meaning in EXIT_CODES.items()}
    rows = [f"| {code} | {meaning} |" for code, meaning in own.items()]
    others = [
        f"| {code}, agent | {meaning} |"
        for code, meaning in AGENT_EXIT_CODES.items()
        if own.get(code) != meaning
    ]
    return ["| code | meaning |", "|---|---|", *rows, *others]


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
    needed = [named(action) for action in flags if action.required]
    others = ["[flags]"] * (len(needed) < len(flags))
    words = [positional(action) for action in actions if not action.option_strings]
    return " ".join([prog, *needed, *others, *words])


def positional(action: argparse.Action) -> str:
    """Return an argument as a usage line shows it."""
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
    if action.choices is not None and action.nargs != argparse.PARSER:
        return "{" + ",".join(map(str, action.choices)) + "}"
    return str(action.metavar or action.dest.upper())


def named(action: argparse.Action) -> str:
    """Return a flag as shown in help, such as `--name NAME`, or "" for a positional argument."""
    names = ", ".join(action.option_strings)
    return f"{names} {_metavar(action)}" if names and action.nargs != 0 else names


def _table(actions: list[argparse.Action]) -> list[str]:
    return ["| flag | meaning |", "|---|---|", *_rows(actions)]


def _rows(actions: list[argparse.Action]) -> list[str]:
    rows = []
    for action in actions:
        text = (action.help or "") % {"default": action.default, "prog": ""}
        rows.append(f"| `{named(action)}` | {_cell(text)} |")
    return rows
