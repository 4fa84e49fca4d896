"""Tests that suggested commands can be pasted into a shell together with their comments."""

import shlex
from argparse import Namespace

import pytest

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


@pytest.mark.parametrize("for_people", [True, False])
def test_new_key_is_shown_but_a_token_is_written_to_a_file(for_people: bool) -> None:
    key = ["key", "unlock", "rotate", "first", "--output", "first.key"]
    token = ["x", "--output", "ada.token"]
    commands = PrintedCommands(for_people=for_people)
    assert commands.format(key) == "strongroom key unlock rotate first"
    assert commands.format(token) == "strongroom x --output ada.token"
