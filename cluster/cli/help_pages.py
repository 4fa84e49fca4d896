"""Arranges the long help pages: a short usage line, examples, and first the flags that they use."""

# ruff: noqa: SLF001  # argparse has no public way to reorder the flags of a parser

import argparse
import shutil
import textwrap
from contextlib import suppress
from copy import copy
from typing import Final

_LONGEST_LAID_OUT_LINE: Final = 100
_NARROWEST: Final = 11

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
        "web --config-rm site-v1 --config-add site-v2",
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
    return page


def _put_common_flags_first(page: argparse.ArgumentParser, words: set[str]) -> None:
    positionals, flags, *others = page._action_groups
    page.usage = _short_usage(page.prog, positionals._group_actions)
    common, rest = copy(flags), copy(flags)
    common.title, rest.title = "common flags", "other flags"
    common._group_actions = [one for one in flags._group_actions if words & {*one.option_strings}]
    rest._group_actions = [one for one in flags._group_actions if one not in common._group_actions]
    page._action_groups = [positionals, common, rest, *others]


def _wrap(text: str) -> str:
    """Wrap paragraphs to the width that argparse uses; leave lines that were laid out by hand."""
    width = max(shutil.get_terminal_size().columns - 2, _NARROWEST)
    return "\n".join(
        textwrap.fill(line, width, break_long_words=False, break_on_hyphens=False)
        if len(line) > _LONGEST_LAID_OUT_LINE
        else line
        for line in text.splitlines()
    )


def _short_usage(prog: str, positionals: list[argparse.Action]) -> str:
    formatter = argparse.HelpFormatter(prog)
    formatter.add_usage(None, positionals, [], prefix="")
    return f"{' '.join(formatter.format_help().split())} [flags]"
