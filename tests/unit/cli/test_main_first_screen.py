"""Tests that the top-level help is a short introduction on a terminal, and complete in a pipe."""

import re
import sys

import pytest

from strongroom.cluster.cli.main import COMMANDS
from tools.docs_commands import commands, leaves, operator_parsers


@pytest.fixture(autouse=True)
def _width(monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")


def use_terminal(monkeypatch, *streams):
    for stream in streams or (sys.stdout, sys.stderr):
        monkeypatch.setattr(stream, "isatty", lambda: True)


@pytest.mark.parametrize("words", [(), ("-h",), ("--help",)])
def test_help_on_a_terminal_is_one_screen_with_an_example_and_ten_commands(run, monkeypatch, words):
    piped = run(*words)
    use_terminal(monkeypatch)
    done = run(*words)
    assert done.code == piped.code
    assert bool(done.out) == bool(words)
    assert bool(done.err) == (not words)
    shown = done.out + done.err
    assert len(shown.splitlines()) <= 22, "two rows are for the prompts"
    assert max(map(len, shown.splitlines())) <= 80
    assert re.search(r"example, .*?\n\n", piped.out + piped.err, re.DOTALL)[0] in shown
    listed = set(re.findall(r"(?m)^  (strongroom.*?)  ", shown))
    assert len(listed) == 10
    assert "strongroom-agent exec" in listed
    assert listed <= set(commands())
    assert "`strongroom help`" in shown


def test_help_lists_everything_within_the_width_of_a_terminal(run, monkeypatch):
    piped = run("--help").out
    use_terminal(monkeypatch)
    shown = run("help").out
    assert shown.split() == piped.split()
    assert max(map(len, shown.splitlines())) <= 80


def test_piped_help_has_one_line_per_command_even_if_stderr_is_a_terminal(run, monkeypatch):
    use_terminal(monkeypatch, sys.stderr)
    lines = run("--help").out.splitlines()
    assert {f"  {name:<11} {line}" for name, line in COMMANDS.items()} <= set(lines)


def test_no_paragraph_of_any_help_page_is_wider_than_a_terminal(monkeypatch):
    use_terminal(monkeypatch)
    pages = (leaf.format_help() for pair in operator_parsers() for leaf, _ in leaves(*pair))
    assert [line for page in pages for line in re.findall(r"(?m)^(?!usage)\S.{80,}", page)] == []


def test_error_for_no_configured_cluster_says_how_to_use_a_dev_cluster(run):
    done = run("secret", "ls")
    assert done.code == 1
    assert "run `strongroom dev`; for a second terminal" in done.err
