"""Runs the lab's commands, and prints them as a user would type them.

The printed commands work unchanged in a terminal that has sourced the lab's `env` script. Secret
values are passed in files or on standard input, never as command-line arguments.
"""

import json
import os
import shlex
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from strongroom.lab.machine.installation import STARTED_BY
from strongroom.lab.terminal.narrator import Narrator

COMMAND_TIMEOUT_S = 90.0
_PAGE_SETTINGS = ("STRONGROOM_UI_LISTEN", "STRONGROOM_UI_PORT")


class LabError(Exception):
    """The lab cannot go on; the message says why and what to do."""


@dataclass(frozen=True, slots=True)
class Done:
    """The exit code and output of a finished command."""

    code: int
    stdout: str
    stderr: str

    @property
    def said(self) -> str:
        """The command's standard output, followed by its standard error."""
        return self.stdout + self.stderr


@dataclass(frozen=True, slots=True)
class Running:
    """A command that runs in the background."""

    popen: subprocess.Popen[str]
    narrator: Narrator

    @property
    def is_running(self) -> bool:
        """Whether the command is still running."""
        return self.popen.poll() is None

    def finish(self) -> Done:
        """Wait for the command to exit, and print its output."""
        try:
            stdout, stderr = self.popen.communicate(timeout=COMMAND_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            raise LabError("the command in the background did not end in time") from None
        self.narrator.output(stdout + stderr)
        return Done(self.popen.returncode, stdout, stderr)


class Shell:
    """Runs commands in the lab's environment, and prints the commands and their output."""

    def __init__(self, narrator: Narrator, environment: Mapping[str, str], cwd: Path) -> None:
        self._narrator = narrator
        self._environment = dict(environment)
        self._cwd = cwd

    def run(self, *words: str, stdin: Path | None = None) -> Done:
        """Run a command and print it with its output; raise LabError if it fails."""
        return _require_success(words, self.attempt(*words, stdin=stdin))

    def highlight_result(self, *words: str) -> None:
        """Like `run`, but highlight the command and its result, without its notes on stderr."""
        with self._narrator.highlight():
            self._narrator.command(words)
            done = self._run_silently(words)
            self._narrator.output(done.stdout)
        self._narrator.output(done.stderr)
        _require_success(words, done)

    def show(self, *words: str) -> None:
        """Run a command whose only purpose is to show something to the learner.

        Inside `Narrator.briefly`, its output would be hidden, so the command is skipped.
        """
        if not self._narrator.is_brief:
            self.run(*words)

    def attempt(self, *words: str, stdin: Path | None = None) -> Done:
        """Run a command and print it with its output, whatever its exit code."""
        self._narrator.command(words, f" < {stdin}" if stdin else "")
        done = self._run_silently(words, stdin)
        self._narrator.output(done.said)
        return done

    def grep(self, pattern: str, *words: str) -> None:
        """Run a command, and print the lines of its output that match `pattern`."""
        self._narrator.command(words, f" 2>&1 | grep {shlex.quote(pattern)}")
        done = self._run_silently(words)
        found = subprocess.run(
            ["grep", pattern],
            input=done.stdout + done.stderr,
            stdout=subprocess.PIPE,
            env=self._environment,
            text=True,
            check=False,
        )
        self._narrator.output(found.stdout if done.code == 0 else done.stderr)

    @contextmanager
    def run_in_background(self, *words: str) -> Iterator[Running]:
        """Run a command in the background, and kill it when the block ends."""
        self._narrator.command(words, " &")
        with self._start_piped(words, subprocess.PIPE) as popen:
            try:
                yield Running(popen, self._narrator)
            finally:
                popen.kill()

    def follow(self, *words: str) -> Iterator[str]:
        """Run a command, and print and yield each line of output; raise LabError if it fails."""
        self._narrator.command(words)
        with self._start_piped(words, subprocess.STDOUT) as process:
            assert process.stdout is not None
            for line in process.stdout:
                self._narrator.output(line)
                yield line.rstrip("\n")
        if process.returncode:
            raise LabError(f"`{' '.join(words[:2])}` failed with {process.returncode}")

    def ask(self, *words: str) -> Any:  # noqa: ANN401  # JSON of some command
        """Run a command silently with `--format json`, and return the parsed output."""
        done = self._run_silently((*words, "--format", "json"))
        return json.loads(_require_success(words, done).stdout)

    def look(self, *words: str) -> Done:
        """Run a command silently, and return its exit code and output."""
        return self._run_silently(words)

    def _start_piped(self, words: Sequence[str], errors: int) -> subprocess.Popen[str]:
        return subprocess.Popen(
            words,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=errors,
            env=self._environment,
            cwd=self._cwd,
            text=True,
        )

    def _run_silently(self, words: Sequence[str], stdin: Path | None = None) -> Done:
        try:
            with Path(stdin or os.devnull).open("rb") as source:
                done = subprocess.run(
                    words,
                    stdin=source,
                    capture_output=True,
                    env=self._environment,
                    cwd=self._cwd,
                    timeout=COMMAND_TIMEOUT_S,
                    check=False,
                )
        except FileNotFoundError:
            raise LabError(f"{words[0]} is not installed") from None
        except subprocess.TimeoutExpired:
            raise LabError(f"`{' '.join(words[:3])}` did not end in time") from None
        stdout = done.stdout.decode(errors="surrogateescape")
        return Done(done.returncode, stdout, done.stderr.decode())


def _require_success(words: Sequence[str], done: Done) -> Done:
    if done.code:
        raise LabError(f"`{' '.join(words[:3])}` failed with {done.code}: {done.said.strip()}")
    return done


def environment_of(programs: Path, config: Path, context: str) -> dict[str, str]:
    """Return the environment variables for the lab's commands and processes.

    The directory `programs` comes first in PATH. `config` becomes XDG_CONFIG_HOME, and `context`
    becomes STRONGROOM_CONTEXT, unless it is empty.
    """
    inherited = ("HOME", "LANG", "LC_ALL", "TERM", "TZ", STARTED_BY, *_PAGE_SETTINGS)
    standard = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    return {name: os.environ[name] for name in inherited if name in os.environ} | {
        "PATH": f"{programs}:{standard}",
        "XDG_CONFIG_HOME": str(config),
        **({"STRONGROOM_CONTEXT": context} if context else {}),
    }
