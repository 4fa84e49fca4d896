"""Generates the command reference: an index, and a page for each command group."""

import argparse
import re
import textwrap
from collections.abc import Callable, Iterable, Iterator
from functools import cache, partial
from pathlib import Path

from strongroom.cluster.cli.shared.arguments import Parser, add_connection
from tools.docs_commands import (
    AGENT_EXIT_CODES,
    EXIT_CODES,
    actions_of,
    agent_parsers,
    describe,
    leaves,
    meaning_of,
    named,
    operator_parsers,
    positional,
    usage,
)
from tools.docs_examples import load_examples
from tools.other_spellings import SPELLINGS

DIRECTORY = "docs/reference/cli"
_ROOT = Path(__file__).resolve().parent.parent
_GENERATED = "<!-- Written by `make docs` from the parsers and tools/command_examples.txt. -->"

_INTRODUCTION = """\
Operators manage a cluster with `strongroom`. On each node, `strongroom-agent` receives the secrets
and runs programs with them. Each command below links to its arguments, flags, defaults and
examples. On a terminal, use `--help`, or a man page such as `man strongroom-secret`.

Values, tokens and keys come from files or standard input, never from arguments. A duration is
written as `500ms`, `30s`, `1h30m` or `7d`; a plain number means seconds. A flag without a value is
off unless you give it, or its description says otherwise. Scripts should check the
[exit code](#exit-codes).

On a terminal, tables are shortened to fit, times are relative, unset fields are left
out, and states are coloured unless `NO_COLOR` is set. Minor columns, such as
UPDATED, are omitted if there is no room. That layout may change. A pipe and
`--format table` get the stable and complete one.

## Common flags

Every command takes `-h` or `--help`, and both programs print their version with `--version`.

A context holds a cluster's addresses and your credentials for it. Contexts are in
`$XDG_CONFIG_HOME/strongroom`, by default `~/.config/strongroom`. If you have several, a change on a
terminal names the one that it uses. Suggested commands repeat the `--context` or `--admin-socket`
that you gave. If one has `--context CONTEXT`, fill in the name of that cluster's context. After
`--admin-socket`, they assume that your only context is for the same cluster. A list of commands in
a pipe gets no such placeholder, because a script may run it.

The commands that connect through a context share these flags, which may also come before the
command's name:"""
_OTHER_SPELLINGS = """\
## Other spellings

Help and the guide use one spelling for each thing. For example, `--NAME-rm` removes a setting,
`--no-NAME` turns a switch off, and `--yes` confirms. These others work too:"""
_EXEC_CODES = """\
`strongroom-agent exec` ends with its program's own code, with 128 and the number of the
signal that ended it, with 125 to 127 if the program could not be started, or with 75 if
its service got a new mount, so that the program must start again. It also ends with 125
if it [lost the program's output](../design/exec.md#in-scripts)."""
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

_FILE_OPTIONS = """\
The long form of a secret or config is a list of these options, separated by commas:

| option | meaning | default |
|---|---|---|
| `source=NAME` | the secret or config | required |
| `target=FILE` | the file's name in `/run/secrets` | the source's name |
| `uid=N`, `gid=N` | the file's owner and group | those of the service |
| `mode=MODE` | the file's permissions, in octal | `0440` |
| `version=N` | pin a secret to one version | `primary`, which follows rotations |
| `previous` | also deliver a secret's old version as `FILE.previous`, until the overlap ends \
or, without one, until the next rotation | off |
| `on-lease-loss=wipe` | delete the file if the node reaches no manager within the lease | `keep` |
| `lease=TIME` | with `wipe`: the length of the lease, from 30s to 24h | `60s` |"""
_SETTINGS = "[Configuration](../config.md) describes the settings of the `--config` file."
_AFTER_FLAGS = {
    "strongroom service create": _FILE_OPTIONS,
    "strongroom service update": _FILE_OPTIONS,
    "strongroom manager run": _SETTINGS,
    "strongroom-agent run": _SETTINGS,
}
"""Details of a command's flags that are too long for its `--help`."""

_GUIDES = {
    "secrets": ("secret", "config"),
    "services": ("service", "agent"),
    "rotate": ("secret",),
    "imports": ("secret",),
    "install": ("setup", "init", "doctor", "completion"),
    "grow": ("rollout", "setup", "token"),
    "managers": ("manager", "join", "store", "unlock", "key"),
    "nodes": ("node", "token", "agent"),
    "teams": ("operator", "team", "project"),
    "sign-on": ("sign-on", "operator"),
    "clients": ("ui", "context"),
    "adopt": ("compose",),
    "compose": ("compose",),
    "signed-images": ("image",),
    "hooks": ("hook",),
    "dev": ("dev",),
    "teach-a-class": ("lab",),
    "audit": ("audit", "events"),
    "certificates": ("ca",),
    "backup": ("backup",),
    "disasters": ("backup", "store"),
    "upgrade": ("upgrade",),
    "troubleshoot": ("status", "doctor"),
}
"""Maps a page of docs/how-to to the pages of the reference that link to it."""

_WORD = re.compile(r"`[^`]+`|'\[.*?\]'|\{\{.*?\}\}|[^\s(`]*[^\s().,;:`]")
"""Matches a code span, a JSON list, a template's placeholder, or a word without its punctuation."""
_LITERAL = re.compile(r"^-|[=/$*_{<\[|~]")
"""Matches within a word that users type, or that Markdown could take for markup."""

Group = list[tuple[argparse.ArgumentParser, str]]
"""The top-level commands of one page, each as its parser and its summary."""


def pages() -> dict[str, Callable[[], str]]:
    """Map each page's path in the repository to the function that generates the page."""
    groups = {parser.prog.split()[1]: [(parser, summary)] for parser, summary in operator_parsers()}
    groups["agent"] = list(agent_parsers())
    return {
        f"{DIRECTORY}.md": partial(_index_page, groups),
        **{f"{DIRECTORY}/{name}.md": partial(_group_page, name, groups[name]) for name in groups},
    }


def _index_page(groups: dict[str, Group]) -> str:
    # Commands without subcommands share the section of their program.
    sections: dict[str, list[str]] = {"strongroom": []}
    for name, group in groups.items():
        for parser, summary in group:
            title = parser.prog if _has_verbs(parser) else parser.prog.split()[0]
            sections.setdefault(title, []).extend(
                f"- [{leaf.prog}](cli/{name}.md#{leaf.prog.replace(' ', '-')}): {markdown(line)}"
                for leaf, line in leaves(parser, summary)
            )
    blocks = ["# Commands", _GENERATED, _INTRODUCTION, _list_arguments(_common_flags())]
    for title, lines in sections.items():
        blocks += [f"## {title}", "\n".join(lines)]
    blocks += [_OTHER_SPELLINGS, "\n".join(_spellings())]
    blocks += ["## Exit codes", "\n".join(_codes()), _EXEC_CODES, _SIGNALS_AND_OUTPUT]
    return "\n\n".join(blocks) + "\n"


def _group_page(name: str, group: Group) -> str:
    found = [command for pair in group for command in leaves(*pair)]
    top, summary = group[0]
    title = "strongroom-agent" if name == "agent" else name
    blocks = [f"# `{title}` {'commands' if len(found) > 1 else 'command'}", _GENERATED]
    if top is not found[0][0]:
        blocks += map(markdown, describe(top, summary))
        if flags := [action for action in actions_of(top) if action.option_strings]:
            blocks += [f"Flags that directly follow `{top.prog}`:", _list_arguments(flags)]
    links = [_link(f"docs/how-to/{guide}.md") for guide in _GUIDES if name in _GUIDES[guide]]
    blocks.append(f"See also: {', '.join([*links, '[all commands and exit codes](../cli.md)'])}.")
    for leaf, line in found:
        blocks += describe_command(leaf, line)
    return "\n\n".join(blocks) + "\n"


def describe_command(parser: argparse.ArgumentParser, summary: str) -> Iterator[str]:
    """Yield the Markdown blocks of one command's section."""
    actions = [action for action in actions_of(parser) if action.nargs != argparse.PARSER]
    yield f"## {parser.prog}"
    lines = textwrap.wrap(usage(parser.prog, actions), 72, break_on_hyphens=False)
    yield "```text\n" + "\n  ".join(lines) + "\n```"
    yield from map(markdown, describe(parser, summary))
    if arguments := [action for action in actions if not action.option_strings]:
        yield from ("**Arguments**", _list_arguments(arguments))
    if flags := [action for action in actions if action.option_strings]:
        yield from ("**Flags**", *_describe_flags(parser, flags))
    if examples := load_examples().get(parser.prog):
        yield "**Examples**"
        for purpose, script in examples:
            yield from (f"{markdown(purpose)}:", f"```sh\n{script}\n```")


def _describe_flags(parser: argparse.ArgumentParser, flags: list[argparse.Action]) -> Iterator[str]:
    # Compared by their help, because `--context` and `--quiet` mean other things in some commands.
    common = {action.help for action in _common_flags()}
    has_common = common <= {action.help for action in flags}
    if own := [action for action in flags if not (has_common and action.help in common)]:
        yield _list_arguments(own)
    notes = [
        f"Give {'exactly' if group.required else 'at most'} one of {_join_flags(rivals)}."
        for group in parser._mutually_exclusive_groups  # noqa: SLF001  # argparse has no public list
        if len(rivals := [flag for flag in flags if flag in group._group_actions]) > 1  # noqa: SLF001  # as above
    ]
    if has_common:
        notes.append(
            f"The [common flags](../cli.md#common-flags) {_join_flags(_common_flags())} apply."
        )
    if notes:
        yield "\n".join(notes)
    if parser.prog in _AFTER_FLAGS:
        yield _AFTER_FLAGS[parser.prog]


def _list_arguments(actions: Iterable[argparse.Action]) -> str:
    lines = []
    for action in actions:
        text = markdown(meaning_of(action))
        if action.option_strings:
            collects = isinstance(action, argparse._AppendAction) or action.default == []  # noqa: SLF001  # argparse has no public name for it
            # `compose up` collects every flag, also those of which it uses only the last value.
            if collects and "repeat" not in text and action.metavar != "VALUE":
                text += "; repeatable"
            if action.required:
                text += "; required"
        lines.append(f"- `{named(action) or positional(action)}`: {text}")
    return "\n".join(lines)


def _join_flags(actions: Iterable[argparse.Action]) -> str:
    *others, last = (f"`{max(action.option_strings, key=len)}`" for action in actions)
    return f"{', '.join(others)} and {last}"


def _has_verbs(parser: argparse.ArgumentParser) -> bool:
    return any(action.nargs == argparse.PARSER for action in actions_of(parser))


@cache
def _common_flags() -> list[argparse.Action]:
    parser = Parser(add_help=False)
    add_connection(parser)
    return actions_of(parser)


def markdown(text: str) -> str:
    """Return help text as Markdown: flags and paths become code, and pages become links."""

    def mark(found: re.Match[str]) -> str:
        word = found[0]
        if word.startswith("docs/"):
            return _link(word)
        return f"`{word}`" if _LITERAL.search(word) and not word.startswith("`") else word

    return _WORD.sub(mark, text)


def _link(place: str) -> str:
    """Return a link from a group's page to a place such as `docs/how-to/backup.md#restore`."""
    title = (_ROOT / place.partition("#")[0]).read_text().partition("\n")[0].removeprefix("# ")
    return f"[{title}](../../{place.removeprefix('docs/')})"


def _spellings() -> list[str]:
    rows = [f"| `{other}` | `{usual}` |" for usual, other in SPELLINGS]
    return ["| this | does the same as |", "|---|---|", *rows]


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
