"""Reads every service's files on every agent, again and again, and remembers each change."""

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, TypeVar

from tests.harness.running import AgentProcess
from tests.search.faults.workload import mark_of

LOOK_S: Final = 0.1
BROKEN: Final = "broken"

T = TypeVar("T")
Place = tuple[str, str, str]
"""Agent, service and target."""


@dataclass(frozen=True, slots=True)
class Sight:
    """A file's content changed: the mark of the new value, "" for none, BROKEN for a torn one."""

    at: float
    agent: str
    service: str
    target: str
    mark: str


def read_in_place(place: Path, read: Callable[[], T]) -> T | None:
    """Return what `read` makes of the file or directory at `place`; None while there is none.

    An agent empties what it takes away, under those who have it open too. So what was read
    counts only if the same is in place before and after it.
    """
    while (before := _identity(place)) is not None:
        try:
            content = read()
        except (FileNotFoundError, NotADirectoryError):
            content = None
        if _identity(place) == before:
            return content
    return None


def _identity(place: Path, *, follow_symlinks: bool = True) -> tuple[int, int] | None:
    try:
        found = place.stat(follow_symlinks=follow_symlinks)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return found.st_dev, found.st_ino


def look(agent: AgentProcess, service: str, target: str) -> str:
    """Return the mark of the file that is there now."""
    place = agent.mount(service) / target
    content = read_in_place(place, place.read_bytes)
    return "" if content is None else mark_of(content) or BROKEN


@dataclass(slots=True)
class Observer:
    """A thread that looks."""

    agents: Sequence[AgentProcess]
    files: Sequence[tuple[str, str]]
    """Service and target."""
    sights: list[Sight] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    _marks: dict[Place, str] = field(default_factory=dict)
    _links: dict[Place, tuple[int, int] | None] = field(default_factory=dict)
    _stop: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def start(self) -> None:
        """Start looking."""
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """Stop looking."""
        self._stop.set()
        if self._thread is not None:
            self._thread.join(10)

    def look_at_all(self) -> None:
        """Note what changed since the last look."""
        for agent in list(self.agents):
            for service, target in self.files:
                place = (agent.name, service, target)
                # A rotation keeps a file's link. Another link shows a gap between two looks.
                link = _identity(agent.mount(service) / target, follow_symlinks=False)
                if self._links.get(place) not in {None, link}:
                    self._note(place, "")
                self._links[place] = link
                self._note(place, look(agent, service, target))

    def _note(self, place: Place, mark: str) -> None:
        if self._marks.get(place, "") != mark:
            self._marks[place] = mark
            self.sights.append(Sight(time.monotonic(), *place, mark))

    def _run(self) -> None:
        try:
            while not self._stop.wait(LOOK_S):
                self.look_at_all()
        except Exception as error:  # an observer that broke would see nothing wrong
            self.failures.append(f"the observer broke: {type(error).__name__}: {error}")
            raise
