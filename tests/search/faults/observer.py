"""Reads every service's files on every agent, again and again, and remembers each change."""

import ctypes
import os
import struct
import threading
import time
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from tests.harness.clusters.running import AgentProcess
from tests.search.faults.workload import extract_mark

POLL_S: Final = 0.1
BROKEN: Final = "broken"

Place = tuple[str, str, str]
"""Identifies a secret file by the names of its agent, its service and the file itself."""


@dataclass(frozen=True, slots=True)
class FileChange:
    """An observed change to a secret file on an agent.

    `mark` identifies the new content: it is the unique first line of a test value. It is "" for a
    missing file, and BROKEN for an incomplete file.
    """

    at: float
    agent: str
    service: str
    target: str
    mark: str


def read_in_place[T](place: Path, read: Callable[[], T]) -> T | None:
    """Return the result of `read()`, a function that reads the file or directory at `place`.

    If `place` was replaced during the call, the call is repeated. An agent empties the files that
    it replaces, so the first result could be incomplete. Returns None if `place` does not exist.
    """
    while (before := _read_identity(place)) is not None:
        try:
            content = read()
        except FileNotFoundError, NotADirectoryError:
            content = None
        if _read_identity(place) == before:
            return content
    return None


def _read_identity(place: Path) -> tuple[int, int] | None:
    try:
        found = place.stat()
    except FileNotFoundError, NotADirectoryError:
        return None
    return found.st_dev, found.st_ino


def read_mark(agent: AgentProcess, service: str, target: str) -> str:
    """Read the file `target` of `service` on `agent`, and return its unique first line.

    Returns "" if the file is missing, and BROKEN if it is incomplete.
    """
    place = agent.mount(service) / target
    content = read_in_place(place, place.read_bytes)
    return "" if content is None else extract_mark(content) or BROKEN


class Removals:
    """Uses inotify(7) to detect files that were removed, even if only for a moment.

    Replacing a file by a rename, as a rotation does, does not count as a removal.
    """

    _EVENT: Final = struct.Struct("iIII")
    _MOVED_FROM_OR_DELETE: Final = 0x40 | 0x200

    def __init__(self) -> None:
        self._libc = ctypes.CDLL(None, use_errno=True)
        self._events = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        if self._events < 0:
            raise OSError(ctypes.get_errno(), "inotify_init1")
        weakref.finalize(self, os.close, self._events)
        self._watches: dict[Path, int] = {}
        self._removed: set[tuple[int, str]] = set()

    def was_removed(self, place: Path) -> bool:
        """Return whether the file at `place` was removed since the last call with this path.

        The first call starts watching the file. Removing the file's directory also counts.
        """
        before = self._watches.get(place, -1)
        watch = self._watches[place] = self._libc.inotify_add_watch(
            self._events, bytes(place.parent), self._MOVED_FROM_OR_DELETE
        )
        with suppress(BlockingIOError):
            while True:
                self._record(os.read(self._events, 65_536))
        was_removed = (watch, place.name) in self._removed
        self._removed.discard((watch, place.name))
        return was_removed or before not in {-1, watch}

    def _record(self, events: bytes) -> None:
        while events:
            watch, _, _, length = self._EVENT.unpack_from(events)
            end = self._EVENT.size + length
            self._removed.add((watch, events[self._EVENT.size : end].rstrip(b"\0").decode()))
            events = events[end:]


@dataclass(slots=True)
class Observer:
    """A thread that polls files on the agents and records each change."""

    agents: Sequence[AgentProcess]
    files: Sequence[tuple[str, str]]
    """The files to poll, as (service, target) pairs."""
    sights: list[FileChange] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    _marks: dict[Place, str] = field(default_factory=dict)
    _removals: Removals = field(default_factory=Removals)
    _stop: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def start(self) -> None:
        """Start the polling thread."""
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop the polling thread."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join(10)

    def poll_files(self) -> None:
        """Poll all files once, and record the changes."""
        for agent in list(self.agents):
            for service, target in self.files:
                place = (agent.name, service, target)
                if self._removals.was_removed(agent.mount(service) / target):
                    self._note(place, "")  # the file was missing between two polls
                self._note(place, read_mark(agent, service, target))

    def _note(self, place: Place, mark: str) -> None:
        if self._marks.get(place, "") != mark:
            self._marks[place] = mark
            self.sights.append(FileChange(time.monotonic(), *place, mark))

    def _run(self) -> None:
        try:
            while not self._stop.wait(POLL_S):
                self.poll_files()
        except Exception as error:  # an observer that broke would see nothing wrong
            self.failures.append(f"the observer broke: {type(error).__name__}: {error}")
            raise
