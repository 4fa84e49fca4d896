"""Tests that suggested commands can be pasted into a shell together with their comments."""

import shlex
from argparse import Namespace

from strongroom.cluster.cli.backups.backup_rights import print_rights
from strongroom.cluster.cli.shared.printed_commands import PrintedCommands
from tests.harness.fakes.screen import capture_screen

DESCRIPTION = "a join token that ada's script made; it admits `any` node " * 3


def print_sample_command(**flags: object) -> list[str]:
    args = Namespace(format="table", quiet=False, **flags)
    right = {"id": "r1", "description": DESCRIPTION, "command": ["token", "rm", "t1"]}
    with capture_screen(60) as screen:
        print_rights(args, [right])
    return screen.lines()


def test_long_comment_wraps_into_valid_shell_comments_on_a_terminal() -> None:
    lines = print_sample_command()
    assert max(map(len, lines)) <= 60
    assert shlex.split("\n".join(lines), comments=True) == ["strongroom", "token", "rm", "t1"]
    assert (
        " ".join(line.removeprefix("  # ") for line in lines[:-1]) == f"r1: {DESCRIPTION}".strip()
    )


def test_comment_on_a_suggested_command_is_not_wrapped_if_the_format_flag_is_given() -> None:
    assert print_sample_command(format_given=True) == [
        f"  # r1: {DESCRIPTION}",
        "  strongroom token rm t1",
    ]


def test_new_key_is_shown_on_a_terminal_but_written_to_a_file_for_scripts() -> None:
    key, token = (["x", "--output", file] for file in ("first.key", "ada.token"))
    assert PrintedCommands(for_people=True).format(key) == "strongroom x --output -"
    assert PrintedCommands(for_people=True).format(token) == "strongroom x --output ada.token"
    assert PrintedCommands().format(key) == "strongroom x --output first.key"
