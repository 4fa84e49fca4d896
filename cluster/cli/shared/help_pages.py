"""Lays out the help: an introduction for newcomers, and long pages that begin with examples.

The introduction is shown only on a terminal, and text is rewrapped only there. Piped help must stay
stable, because programs may parse it.
"""

# ruff: noqa: SLF001  # argparse has no public way to reorder the flags of a parser

import argparse
import re
import shutil
import sys
import textwrap
from contextlib import suppress
from copy import copy
from typing import Final

_LONGEST_LAID_OUT_LINE: Final = 100
_NARROWEST: Final = 11
_PARAGRAPH: Final = re.compile(r"^\S.*(?:\n\S.*)*", re.MULTILINE)
_LISTED_COMMAND: Final = re.compile(r"^(\S+ +)(.*)", re.MULTILINE)

FIRST_SCREEN: Final = """\
Strongroom delivers each secret only to the nodes and services that need it.
For example, from a temporary cluster to a program that reads its secret:
  strongroom dev
  strongroom secret create db-password --generate password
  strongroom service create web --secret db-password
  strongroom-agent exec --service web -- \\
    sh -c 'cat ${STRONGROOM_DEV_SECRETS:-/run/secrets}/db-password'

the ten commands that matter most:
  strongroom dev             start a temporary cluster, and a shell that uses it
  strongroom secret create   store a value under a name
  strongroom secret ls       list the secrets, without their values
  strongroom secret rotate   replace a value, in every file that has it
  strongroom service create  name an application and the secrets that it gets
  strongroom service update  give a service another secret, or take one away
  strongroom service ps      show a service's nodes, files and versions
  strongroom status          show the cluster's health and what to do
  strongroom-agent exec      run a program with a service's files
  strongroom-agent get       print one of the service's secrets (under `exec`)

`strongroom help` lists all commands; `strongroom help COMMAND` explains one.
`strongroom lab` is a guided tour, and `strongroom setup` installs a cluster.
"""
"""The introduction that `strongroom` and `strongroom --help` show on a terminal.

It fits into 80 columns by 24 lines, together with the shell's prompt.
"""

EXAMPLES: Final[dict[str, tuple[str, ...]]] = {
    "service create": (
        "web --secret db-password --config nginx.conf",
        "web --secret source=db-password,target=DB_PASSWORD",
        "web --secret api-key --replicas 2 --label team=shop",
        "web --global --constraint node.labels.env==prod",
    ),
    "service update": (
        "web --secret-add api-key",
        "web --secret-rm old-key --dry-run",
        "web --config-add source=site-v2,target=site.conf",
        "web --replicas 3 --label-add env=prod",
    ),
    "secret create": (
        "api-key ./api-key.txt --label team=shop",
        "db-password --generate password",
        "session-key --generate hex --rotate-every 30d",
    ),
    "secret rotate": (
        "api-key ./new-api-key.txt",
        "db-password --generate password --overlap 10m",
    ),
    "secret update": (
        "session-key --generate hex --rotate-every 30d",
        "api-key --expires 90d",
        "db --confine node.labels.env==prod --dry-run",
    ),
    "secret import": (".env --dry-run", ".env --service shop", ".env --rotate"),
    "backup lost": ("--new", "--rotate", "--discard old-token"),
    "compose adopt": ("./shop", "./shop --apply", "./shop --apply --exclude LOG_LEVEL"),
    "manager run": ("--name m1 --advertise 10.0.0.1", "--config /etc/strongroom/manager.toml"),
    "setup": ("--dry-run", "--docker", "--manager 10.0.0.1:7444 --token-file n1.token"),
    "sign-on set": ("--issuer https://id.example.org --client-id strongroom",),
}
"""For each command with a long help page, the arguments of its examples."""


def arrange_page(parser: argparse.ArgumentParser) -> argparse.ArgumentParser:
    """Return a copy of the parser whose help begins with its examples and fits the terminal."""
    page = copy(parser)
    page.formatter_class = argparse.RawDescriptionHelpFormatter
    examples = ""
    if lines := EXAMPLES.get(parser.prog.partition(" ")[2]):
        examples = "\n".join(["examples:", *(f"  {parser.prog} {line}" for line in lines)])
        with suppress(AttributeError):  # without these private names, argparse's order stays
            _put_common_flags_first(page, set(examples.split()))
    elif (parser.epilog or "").startswith("examples:"):
        examples, _, page.epilog = (parser.epilog or "").partition("\n\n")
    page.description = _wrap(f"{examples.rstrip()}\n\n{parser.description or ''}".strip("\n"))
    page.epilog = _wrap(page.epilog or "")
    if sys.stdout.isatty():
        _fit_to_terminal(page)
    return page


def _fit_to_terminal(page: argparse.ArgumentParser) -> None:
    """Wrap a help page's paragraphs and command lists, but not its examples, to the terminal."""

    def fill_paragraph(found: re.Match[str]) -> str:
        is_too_wide = max(map(len, found[0].splitlines())) > shutil.get_terminal_size().columns
        return _fill(found[0]) if is_too_wide else found[0]

    def fill_command(found: re.Match[str]) -> str:
        return _fill(found[0], indent=" " * len(found[1]))

    page.description = _PARAGRAPH.sub(fill_paragraph, page.description or "")
    page.epilog = _PARAGRAPH.sub(fill_paragraph, page.epilog or "")
    if page.prog == "strongroom":
        with suppress(AttributeError):  # without this private name, the lists stay as they are
            page._action_groups = [copy(group) for group in page._action_groups]
            for group in page._action_groups:
                if group.description:
                    group.description = _LISTED_COMMAND.sub(fill_command, group.description)


def _put_common_flags_first(page: argparse.ArgumentParser, words: set[str]) -> None:
    positionals, flags, *others = page._action_groups
    page.usage = _short_usage(page.prog, positionals._group_actions)
    common, rest = copy(flags), copy(flags)
    common.title, rest.title = "common flags", "other flags"
    common._group_actions = [
        action for action in flags._group_actions if words & {*action.option_strings}
    ]
    rest._group_actions = [
        action for action in flags._group_actions if action not in common._group_actions
    ]
    page._action_groups = [positionals, common, rest, *others]


def _wrap(text: str) -> str:
    """Wrap long paragraphs to argparse's help width, leaving hand-formatted lines unchanged."""
    lines = text.splitlines()
    return "\n".join(_fill(line) if len(line) > _LONGEST_LAID_OUT_LINE else line for line in lines)


def _fill(text: str, indent: str = "") -> str:
    width = max(shutil.get_terminal_size().columns - 2, _NARROWEST)
    return textwrap.fill(
        text, width, subsequent_indent=indent, break_long_words=False, break_on_hyphens=False
    )


def _short_usage(prog: str, positionals: list[argparse.Action]) -> str:
    formatter = argparse.HelpFormatter(prog)
    formatter.add_usage(None, positionals, [], prefix="")
    return f"{' '.join(formatter.format_help().split())} [flags]"
