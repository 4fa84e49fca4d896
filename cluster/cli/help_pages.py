"""Arranges the long help pages: a short usage line, examples, and first the flags that they use."""

# ruff: noqa: SLF001  # argparse has no public way to list or to reorder the flags of a parser

import argparse
from typing import Final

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


def lead_with_examples(parser: argparse.ArgumentParser) -> argparse.ArgumentParser:
    """Return a copy of the parser whose help begins with examples, or itself if it has none."""
    lines = [f"  {parser.prog} {one}" for one in EXAMPLES.get(parser.prog.partition(" ")[2], ())]
    if not lines and not (parser.epilog or "").startswith("examples:"):
        return parser
    from copy import copy

    page = copy(parser)
    if lines:
        examples = "\n".join(["examples:", *lines])
        positionals, flags, *others = parser._action_groups
        page.usage = _short_usage(parser.prog, positionals._group_actions)
        words = set(examples.split())
        common, rest = copy(flags), copy(flags)
        common.title, rest.title = "common flags", "other flags"
        common._group_actions = [
            one for one in flags._group_actions if words & {*one.option_strings}
        ]
        rest._group_actions = [
            one for one in flags._group_actions if one not in common._group_actions
        ]
        page._action_groups = [positionals, common, rest, *others]
    else:
        examples, _, page.epilog = (parser.epilog or "").partition("\n\n")
    page.description = f"{examples.rstrip()}\n\n{parser.description or ''}".rstrip()
    return page


def _short_usage(prog: str, positionals: list[argparse.Action]) -> str:
    formatter = argparse.HelpFormatter(prog)
    formatter.add_usage(None, positionals, [], prefix="")
    return f"{' '.join(formatter.format_help().split())} [flags]"
