"""Printed commands can be pasted, with their comments."""

import shlex
from argparse import Namespace

from strongroom.cluster.cli.backups.backup_rights import print_rights
from tests.harness.fakes.screen import on_screen

DESCRIPTION = "a join token that ada's script made; it admits `any` node " * 3


def printed(**flags: object) -> list[str]:
    args = Namespace(format="table", quiet=False, context=None, **flags)
    right = {"id": "r1", "description": DESCRIPTION, "command": ["token", "rm", "t1"]}
    with on_screen(60) as screen:
        print_rights(args, [right])
    return screen.lines()


def test_comments_fit_a_terminal_and_stay_comments() -> None:
    lines = printed()
    assert max(map(len, lines)) <= 60
    assert shlex.split("\n".join(lines), comments=True) == ["strongroom", "token", "rm", "t1"]
    assert (
        " ".join(line.removeprefix("  # ") for line in lines[:-1]) == f"r1: {DESCRIPTION}".strip()
    )


def test_a_chosen_format_keeps_a_comment_on_one_line() -> None:
    assert printed(format_given=True) == [f"  # r1: {DESCRIPTION}", "  strongroom token rm t1"]
