"""Simulates a user of `strongroom dev`, with a home, a runtime directory and a terminal."""

import os
import pty
import re
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import termios
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from strongroom.cluster.features.dev.directory import unmount_below
from tests.harness.clusters import running
from tests.harness.clusters.running import wait_until

STRONGROOM = str(Path(sys.executable).parent / "strongroom")
WITHOUT_ROOT = (
    ("unshare", "--user", "--map-user=1000", "--map-group=1000") if os.geteuid() == 0 else ()
)
"""A command prefix that drops root's rights. A checkout in root's home stays readable."""
NO_NAMESPACES = (
    *("unshare", "--user", "--map-root-user", "sh", "-c"),
    'echo 0 >/proc/sys/user/max_user_namespaces && exec setpriv --bounding-set=-all "$@"',
    "sh",
)
"""A command prefix that imitates root in a container: no capabilities, no user namespaces."""
TIMEOUT_S = running.TIMEOUT_S
"""A generous timeout against hangs: one wait may cover a whole script with its cluster."""
_CONTROL = re.compile(r"\x1b(\[[0-9;?>=]*[A-Za-z]|\][^\x07\x1b]*(\x07|\x1b\\)|[(=>]B?)|\r")


@dataclass
class User:
    home: Path
    runtime: Path
    started: list[subprocess.Popen] = field(default_factory=list)

    @property
    def environment(self) -> dict[str, str]:
        """The user's environment: Strongroom is not on PATH, and an unrelated CLI context is
        selected.
        """
        return {
            "HOME": str(self.home),
            "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
            "SHELL": "/bin/bash",
            "STRONGROOM_CONTEXT": "production",
            "TERM": "dumb",
            "XDG_RUNTIME_DIR": str(self.runtime),
        }

    def start(self, *words: str, **how) -> subprocess.Popen:
        """Start a command in a new session, with piped streams; `how` overrides Popen options."""
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        how = {**streams, "env": self.environment, "cwd": self.home, **how}
        self.started.append(subprocess.Popen(words, start_new_session=True, **how))
        return self.started[-1]

    def find_processes(self) -> list[int]:
        """Return the running processes that have inherited this user's environment."""
        found = []
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):
                if os.fsencode(self.runtime) in (process / "environ").read_bytes():
                    found.append(int(process.name))
        return found

    def find_leftovers(self) -> list[object]:
        """Return this user's remaining processes, runtime files and mounts."""
        mounts = Path("/proc/self/mounts").read_text().splitlines()
        mounted = [line for line in mounts if str(self.runtime) in line]
        return [*self.find_processes(), *self.runtime.iterdir(), *mounted]


@contextmanager
def new_user(home: Path) -> Iterator[User]:
    user = User(home, Path(tempfile.mkdtemp(prefix="sr-", dir="/dev/shm")))
    try:
        yield user
    finally:
        for pid in user.find_processes():
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        for process in user.started:
            with process:
                process.kill()
        unmount_below(user.runtime)
        shutil.rmtree(user.runtime)


class Terminal:
    """A pseudo-terminal that controls one command."""

    def __init__(self, user: User, *words: str, **how) -> None:
        self._master, slave = pty.openpty()
        termios.tcsetwinsize(slave, (24, 200))
        self._unread = ""
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), slave)
        # `setsid --ctty` would fork, because `start` has made it a session leader already.
        take = "import fcntl, os, signal, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); "
        # Tests that a shell runs in the background inherit an ignored SIGINT.
        take += "signal.signal(signal.SIGINT, signal.SIG_DFL); "
        take += "os.execvp(sys.argv[1], sys.argv[1:])"
        self.process = user.start(sys.executable, "-ISc", take, *words, **streams, **how)
        os.close(slave)

    def type(self, text: str) -> None:
        os.write(self._master, text.encode())

    def read_until(self, expected: str, timeout_s: float = TIMEOUT_S) -> str:
        """Return the terminal's output up to the text `expected`, without control sequences."""

        def has_appeared() -> bool:
            while select.select([self._master], [], [], 0)[0] and expected not in self._unread:
                received = os.read(self._master, 4096).decode(errors="replace")
                self._unread = _CONTROL.sub("", self._unread + received)
            return expected in self._unread

        try:
            wait_until(has_appeared, f"the terminal shows {expected!r}", timeout_s)
        except AssertionError as error:
            error.add_note(self._unread)
            raise
        before, _, self._unread = self._unread.partition(expected)
        return before

    def close(self) -> None:
        """Hang up the terminal, as closing its window would."""
        os.close(self._master)


@pytest.fixture
def user(tmp_path):
    with new_user(tmp_path) as made:
        yield made


def run_dev(user, script, before=(), flags=()):
    process = user.start(*before, STRONGROOM, "dev", *flags, "--", "bash", "-ec", script)
    _, errors = process.communicate(timeout=120)
    return process.returncode, errors.decode()
