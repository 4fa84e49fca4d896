"""Runs the commands that another command printed."""

import shlex
from collections.abc import Iterable

from tests.harness.clusters.command_line import CommandLine


def find_commands(output: str) -> list[list[str]]:
    """Return the words after `strongroom` of each printed command."""
    lines = (line for line in output.splitlines() if line.startswith("  strongroom "))
    return [shlex.split(line)[1:] for line in lines]


def run_commands(shell: CommandLine, output: str, *, without: Iterable[str] = ()) -> str:
    """Run the printed commands in their order, except those that contain a text of `without`.

    Each must succeed. Returns what they printed.
    """
    commands = find_commands(output)
    assert commands, output
    chosen = (words for words in commands if not any(text in " ".join(words) for text in without))
    return "".join(shell.ok(*words) for words in chosen)
