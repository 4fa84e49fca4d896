"""Replays a transcript on a terminal of 80 columns, to show what a person would see.

`python -m tests.harness.transcripts.terminal [NAME...]` prints those screens.
"""

import contextlib
import io
import logging
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple
from unittest import mock

from strongroom.cluster.cli.main import main
from tests.harness.clusters.command_line import CommandResult
from tests.harness.fakes.screen import capture_screen
from tests.harness.transcripts.files import TRANSCRIPTS, read_commands
from tests.harness.transcripts.shell import Shell, open_shell

WIDTH = 80
_IS_FOR_A_PROGRAM = re.compile(
    r"^\w+=\$\(|strongroom (.* )?([|>] |-q\b|--quiet|--format|--names|--project-name|metadata)"
)
_TESTS_A_PIPE = "is not a terminal"


class Shown(NamedTuple):
    """A command of a transcript, with both of its streams as the terminal shows them."""

    command: str
    code: int
    screen: str


class TerminalShell(Shell):
    """Gives `strongroom` a terminal for its output, while `has_terminal` is set."""

    has_terminal = False

    def run_strongroom(self, arguments, stdin):
        if not self.has_terminal:
            return super().run_strongroom(arguments, stdin)
        with (
            mock.patch.dict(os.environ, self._user.env, clear=True),
            capture_screen(WIDTH, TERM="dumb") as screen,
            contextlib.redirect_stderr(screen),
            mock.patch("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin))),
            contextlib.chdir(self._user.home),
        ):
            try:
                code = main(arguments)
            except SystemExit as ending:
                code = ending.code
        return CommandResult(int(code), screen.getvalue(), "")


def show_on_terminal(path: Path) -> Iterator[Shown]:
    """Run a transcript, and yield each `strongroom` command whose output is for a person."""
    with open_shell(TerminalShell) as shell:
        for command, recorded in read_commands(path):
            is_piped = _IS_FOR_A_PROGRAM.search(command) or _TESTS_A_PIPE in "".join(recorded)
            shell.has_terminal = "strongroom " in command and not is_piped
            done = shell.run(command)
            if shell.has_terminal:
                yield Shown(command, done.code, done.stdout)


if __name__ == "__main__":
    logging.disable()  # uvicorn reports each session that a stopped manager cancels
    for chosen in (path for path in TRANSCRIPTS if path.stem in (sys.argv[1:] or [path.stem])):
        for shown in list(show_on_terminal(chosen)):
            code = f"[{shown.code}]\n" if shown.code else ""
            sys.stdout.write(f"{chosen.stem}$ {shown.command}\n{shown.screen}{code}")
