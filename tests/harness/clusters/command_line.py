"""Runs the commands `strongroom` and `strongroom-agent` as processes, as an operator would."""

import json
import os
import subprocess
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.harness.clusters.preloaded import can_run, run_preloaded
from tests.harness.clusters.running import SCRIPTS, Process, RunningCluster

RUN_TIMEOUT_S = 120.0


@dataclass(frozen=True, slots=True)
class CommandResult:
    """The exit code and output of a finished command."""

    code: int
    stdout: str
    stderr: str


class CommandLine:
    """Runs commands as an operator who has a private home directory."""

    def __init__(
        self, home: Path, env: Mapping[str, str] | None = None, scripts: Path = SCRIPTS
    ) -> None:
        home.mkdir(parents=True, exist_ok=True)
        self.home = home
        self._scripts = scripts
        self.env = {**(env or os.environ), "HOME": str(home), "XDG_CONFIG_HOME": str(home)}
        self.env.pop("STRONGROOM_CONTEXT", None)

    def run(self, *words: str, stdin: bytes = b"", program: str = "strongroom") -> CommandResult:
        """Run a Strongroom command, and return its exit code and output."""
        argv = [str(self._scripts / program), *words]
        if not can_run(argv, self.env):
            return self.run_program(*argv, stdin=stdin)
        code, output, errors = run_preloaded(argv, self.env, self.home, stdin, RUN_TIMEOUT_S)
        return CommandResult(code, output.decode(), errors.decode())

    def run_program(self, *words: str, stdin: bytes = b"") -> CommandResult:
        """Run any program in this operator's environment and home directory."""
        done = subprocess.run(
            words,
            input=stdin, capture_output=True, env=self.env, cwd=self.home,
            timeout=RUN_TIMEOUT_S, check=False,
        )  # fmt: skip
        return CommandResult(done.returncode, done.stdout.decode(), done.stderr.decode())

    def ok(self, *words: str, stdin: bytes = b"", program: str = "strongroom") -> str:
        """Run a command that must succeed; return what it printed."""
        done = self.run(*words, stdin=stdin, program=program)
        assert done.code == 0, (words, done)
        return done.stdout

    def json(self, *words: str, stdin: bytes = b"") -> Any:
        """Run a command with `--format json`, and return the parsed output."""
        return json.loads(self.ok(*words, "--format", "json", stdin=stdin))

    def refused(self, code: int, *words: str, stdin: bytes = b"") -> str:
        """Run a command, assert that it fails with exit code `code`, and return its stderr."""
        done = self.run(*words, stdin=stdin)
        assert done.code == code, (words, done)
        assert done.stderr.startswith("strongroom: "), done
        return done.stderr

    def start(self, *words: str, program: str = "strongroom") -> Process:
        """Start a command in the background, with its output in a log file."""
        argv = [str(self._scripts / program), *words]
        process = Process(words[0], argv, self.home / f"{words[0]}.log", self.env)
        process.start()
        return process


def open_admin_shell(cluster: RunningCluster, kind: type[CommandLine] = CommandLine) -> CommandLine:
    """Return a command runner that is logged in as the admin that `init` created."""
    shell = kind(cluster.base / "shell")
    if not any(shell.home.iterdir()):  # a second renewal would revoke the cluster's own certificate
        socket = str(cluster.managers[0].admin_socket)
        shell.ok("operator", "renew", "admin", "--admin-socket", socket)
    return shell
