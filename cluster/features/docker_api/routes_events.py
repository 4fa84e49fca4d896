"""The route for `docker events`, which streams new events or the events of a time range."""

import asyncio
import contextlib
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
)
from dataclasses import dataclass
from datetime import datetime
from typing import Final

import msgspec
from fastapi import Request

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.peer import caller_of
from strongroom.cluster.api.router import Stream
from strongroom.cluster.control.callers import principal_of
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.features.docker_api import shapes
from strongroom.cluster.features.docker_api.filters import Filters
from strongroom.cluster.features.docker_api.router import DockerRouter
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.features.events.routes import stream_end
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.events import EventLine
from strongroom.cluster.protocol.errors import InvalidRequest

_OBJECTS: Final = ("secret", "config", "service", "node")


def add_events(
    router: DockerRouter, edge: Edge, events: Events, places: FairSlots, clock: Clock
) -> None:
    """Add the route for `docker events` to `router`.

    `places` limits how many event streams can be open at once.
    """

    @router.events(api.docker_events)
    async def follow_events(
        request: Request, *, since: str = "", until: str = "", filters: str = ""
    ) -> Stream:
        principal = await edge.principal(request)
        caller = caller_of(request.scope)
        wanted = Filters(filters, ("type", "event", "scope", *_OBJECTS))
        first_s, last_s = _seconds(since), _seconds(until)
        if first_s is not None and last_s is not None and first_s > last_s:
            raise InvalidRequest("since is later than until; swap them")
        reading = _Reading(
            events,
            lambda: principal_of(caller, edge.store.view),
            EventFilter.of(wanted.of("type"), wanted.of("event"), ()),
            wanted,
            first_s,
            last_s,
            clock,
        )
        busy = "too many event streams are open; close one first"
        release_slot = places.acquire(principal, busy)
        try:
            lines = reading.lines(await reading.open())
        except BaseException:
            release_slot()
            raise
        return Stream(reading.encoded(lines), "application/json", stream_end(lines, release_slot))


@dataclass(frozen=True, slots=True)
class _Reading:
    """The event stream of one request. Without a time range, it has only new events."""

    events: Events
    who: Callable[[], Principal]
    wanted: EventFilter
    filters: Filters
    first_s: float | None
    last_s: float | None
    clock: Clock

    @property
    def _wants_past(self) -> bool:
        return self.first_s is not None or self.last_s is not None

    async def open(self) -> AsyncGenerator[EventLine]:
        """Open the stream of events with which the response starts. Pass the result to `lines`.

        The stream has past events if the client asked for them, and new events otherwise. Call this
        before the HTTP response begins, so that an error can still set the status code.
        """
        return await self.events.open(self.who, self.wanted, follow=not self._wants_past)

    async def lines(self, first: AsyncGenerator[EventLine]) -> AsyncGenerator[EventLine]:
        """Yield all events that the client requested.

        `first` is the stream that `open` returned. If it has only past events, new events follow
        until the requested end time.
        """
        reached = None
        async with contextlib.aclosing(first):
            async for line in first:
                reached = line["revision"]
                yield line
        if self._is_over():
            return
        coming = await self.events.open(self.who, self.wanted, since=reached, follow=True)
        async with contextlib.aclosing(coming):
            while not self._is_over():
                try:
                    async with asyncio.timeout(self._left_s()):
                        line = await anext(coming)
                except TimeoutError, StopAsyncIteration:
                    return
                yield line

    async def encoded(self, lines: AsyncGenerator[EventLine]) -> AsyncIterator[bytes]:
        """Yield each requested event as one line of JSON, in the Docker Engine's format."""
        at_s = 0.0
        async for line in lines:
            if "type" not in line:
                continue
            if line["at"] is not None:  # else about the time of the one before
                at_s = datetime.fromisoformat(line["at"]).timestamp()
            if (self.first_s or 0.0) <= at_s <= (self.last_s or at_s) and self._is_wanted(line):
                yield msgspec.json.encode(shapes.event(line, at_s)) + b"\n"

    def _is_wanted(self, line: EventLine) -> bool:
        """Return whether an event passes Docker's `scope` filter and filters like `node=ID`."""
        if not self.filters.matches("scope", "swarm"):
            return False
        kinds = [kind for kind in _OBJECTS if self.filters.of(kind)]
        return not kinds or (
            line["type"] in kinds
            and bool(self.filters.select(line["type"], {line["id"]: line["name"]}))
        )

    def _left_s(self) -> float | None:
        return None if self.last_s is None else self.last_s - self.clock.now_s()

    def _is_over(self) -> bool:
        left_s = self._left_s()
        return left_s is not None and left_s <= 0


def _seconds(text: str) -> float | None:
    """Parse `text` as Unix seconds, or return None if `text` is empty."""
    try:
        return float(text) if text else None
    except ValueError:
        raise InvalidRequest("times are seconds since 1970") from None
