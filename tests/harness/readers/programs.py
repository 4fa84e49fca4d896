"""Starts the file-watching programs, and collects the values that each has last read."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import product
from pathlib import Path
from typing import TextIO

import pytest

HERE = Path(__file__).parent
BUILD = HERE.parents[2] / "build"
CORE = max(os.sched_getaffinity(0))
"""The one processor on which all readers run."""
NICE = -15
TIMEOUT_S = 120


def _combine(*words: str) -> list[str]:
    return [" ".join(style) for style in product(*map(str.split, words))]


_ORDERS = "watch-first read-first slow"
STYLES = (
    *_combine("inotify", "file", "modify attrib close_write all", _ORDERS),
    *_combine("inotify", "directory name", "moved_to all", _ORDERS),
    *_combine("inotify", "directory", "create attrib", _ORDERS),
    *_combine("inotify", "file", "all", _ORDERS, "..data"),
    *_combine("inotify", "directory", "moved_to", _ORDERS, "..data"),
    *_combine("inotify", "..data", "moved_to", _ORDERS, "..data"),
    "inotify ..data moved_to watch-first",
    "inotify file delete_self read-first",
    *_combine("fs.watch", "file", _ORDERS),
    *_combine("fs.watch", "directory name"),
    *_combine("chokidar3 chokidar6 watchfiles", "file directory name"),
    "php",
)
"""The kinds of file watcher: library, watched object, events, and order of watching and reading.

`name` watches the directory for events with its files' names. `..data` watches it for events with
that name. `slow` reads, and takes 0.3 s before it watches again. With `..data` at the end, a reader
resolves that symlink and reads in the generation.
"""
CHOKIDAR_ALONE = ("chokidar3 file", "chokidar6 file")
"""The watchers that also run alone: their race needs a change within 5 ms, which others delay."""


class Reader:
    """A running program that watches secret files and prints the values that it reads."""

    def __init__(self, style: str, process: subprocess.Popen[bytes], output: TextIO) -> None:
        self.style = style
        self._process = process
        self._output = output
        self._unfinished = ""
        self._values: dict[str, str] = {}

    def load_values(self) -> dict[str, str]:
        """Return the values that the program has last read from each mount."""
        assert self._process.poll() is None, f"{self.style} has ended"
        *lines, self._unfinished = (self._unfinished + self._output.read()).split("\n")
        self._values.update(line.split(" ", 1) for line in lines)
        return self._values

    def wait_until_idle(self) -> None:
        """Wait until each thread of the program has slept, and so has handled its events."""
        deadline_s = time.monotonic() + TIMEOUT_S
        for thread in Path(f"/proc/{self._process.pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                while (thread / "stat").read_bytes().rpartition(b") ")[2].startswith((b"R", b"D")):
                    assert time.monotonic() < deadline_s, f"{self.style} never rests"
                    time.sleep(0.002)


@contextmanager
def run_on_core(command: list[str], **options) -> Iterator[subprocess.Popen[bytes]]:
    """Run a program during the `with` block, on the one CPU core that all file watchers share."""
    prefix = ["setpriv", "--pdeathsig", "KILL", "taskset", "--cpu-list", str(CORE)]
    with subprocess.Popen([*prefix, *command], **options) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def run_reader(style: str, mounts: list[str], group: int) -> Iterator[Reader]:
    """Run a program that watches these mounts, with `group` as its gid."""
    command = ["nice", "-n", str(NICE), *_choose_program(style), style, *mounts]
    options = {"env": os.environ | _find_libraries(), "group": group, "stdin": subprocess.PIPE}
    with (
        tempfile.NamedTemporaryFile("r") as output,
        Path(output.name).open("ab") as appended,
        run_on_core(command, stdout=appended, **options) as process,
    ):
        yield Reader(style, process, output)


def _choose_program(style: str) -> list[str]:
    if style == "php":
        return ["php", "--no-php-ini", str(HERE / "reader.php")]
    if style.startswith(("inotify", "watchfiles")):
        return [sys.executable, "-BS", str(HERE / "reader.py")]
    return ["node", str(HERE / "reader.cjs")]


def _find_libraries() -> dict[str, str]:
    if not (shutil.which("node") and shutil.which("php")):
        pytest.skip("needs Node and PHP: tools/install_test_packages.sh")
    watchfiles = next(BUILD.glob("peers-venv/lib/python*/site-packages/watchfiles"), None)
    modules = BUILD / "readers/node_modules"
    if watchfiles is None or not modules.exists():
        pytest.skip("needs chokidar and watchfiles: make test-tools")
    return {"PYTHONPATH": str(watchfiles.parent), "NODE_PATH": str(modules)}
