"""Tests the layout of errors: one line in a pipe, and wrapped on a terminal."""

import io

import pytest

from strongroom.cluster.protocol.printable import fit_error
from tests.harness.fakes.screen import capture_screen


def show(message, width=40):
    with capture_screen(width) as screen:
        return fit_error(message, screen).splitlines()


def test_error_in_a_pipe_is_one_unchanged_line():
    message = "it failed;  run `strongroom status`; " * 9
    assert fit_error(message, io.StringIO()) == f"{message}\n"


def test_error_on_a_terminal_wraps_between_words():
    assert show("no secret db-password is here", 16) == ["no secret", "  db-password is", "  here"]


def test_flag_stays_with_its_value():
    assert show("so add --label team=red", 20) == ["so add", "  --label team=red"]


@pytest.mark.parametrize(
    "command",
    [
        "strongroom service update a-long-name --secret-rm another-long-name",
        "/opt/bin/strongroom-agent doctor",
        "sudo shred 'a` b  c'",
        "sops -d FILE | strongroom secret import -",
    ],
)
def test_command_stands_unbroken_and_without_punctuation_on_its_own_line(command):
    lines = show(f"fix it with `{command}`; then retry")
    assert lines == ["fix it with:", f"    {command}", "  then retry"]


def test_command_before_a_further_step_gets_its_own_line():
    assert show("detach it with `sudo a b`, then do the rest") == [
        "detach it with:",
        "    sudo a b",
        "  then do the rest",
    ]


def test_command_within_a_sentence_stays_there_unbroken():
    assert show("first run `strongroom node ls` as root, or `strongroom status` here", 29) == [
        "first run",
        "  `strongroom node ls` as",
        "  root, or",
        "  `strongroom status` here",
    ]


def test_alternative_commands_each_get_a_line_if_words_explain_them():
    assert show("go on with `sudo a b`, or go back with `sudo c d` (request x)") == [
        "go on with:",
        "    sudo a b",
        "  or go back with:",
        "    sudo c d",
        "  (request x)",
    ]


def test_no_single_word_stands_on_a_line_before_a_command():
    assert show("there is no such thing; see `sudo a b`", 24)[-2:] == [
        "  thing; see:",
        "    sudo a b",
    ]
    assert show("so run `sudo a b`; see `sudo c d`")[-1] == "  see `sudo c d`"


def test_any_program_after_the_word_run_is_a_command():
    assert show("run `chmod 600 key`") == ["run:", "    chmod 600 key"]


def test_command_is_indented_less_if_it_then_fits():
    assert show("see `strongroom status`", 18) == ["see:", " strongroom status"]


def test_command_in_brackets_leaves_no_single_bracket():
    assert show("no (see `strongroom status`)") == ["no; see:", "    strongroom status"]


@pytest.mark.parametrize(
    "message",
    ["if `strongroom dev` runs", "add `--mode 0400`", "no file '`sudo reboot`'", "got `rm -r x`"],
)
def test_quoted_text_that_is_no_advice_stays_in_its_sentence(message):
    assert show(message) == [message]


def test_backtick_in_a_name_does_not_hide_the_command():
    assert show("no `a; see `strongroom status`") == ["no `a; see:", "    strongroom status"]
