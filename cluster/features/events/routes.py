"""`/v1/events`: streams events, one JSON object per line.

Streams are long-lived, so each manager limits how many are open at once.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from typing import Final

from fastapi import Request

from strongroom.cluster.api.edge import Edge
from strongroom.cluster.api.peer import caller_of
from strongroom.cluster.api.router import Lines, Router
from strongroom.cluster.control.callers import principal_of
from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.features.events.operations import EventFilter, Events
from strongroom.cluster.manager.feature_interfaces import ManagerParts
from strongroom.cluster.protocol.api import events as api

STREAMS: Final = 32
"""The maximum number of open event streams on a manager.

The limit is needed because each stream reads the store's history separately.
"""
STREAMS_PER_CALLER: Final = 4
RESERVED_STREAMS: Final = 8
"""How many of a manager's slots for event streams are reserved for admins."""


def stream_end(
    source: AsyncGenerator[object], release_slot: Callable[[], None]
) -> Callable[[], Awaitable[None]]:
    """Return a cleanup callback that calls `release_slot` and closes the stream `source`."""

    async def end() -> None:
        release_slot()
        await source.aclose()

    return end


def event_places(_parts: ManagerParts) -> FairSlots:
    """Return the limiter for open event streams, which `/v1` and the Docker API share."""
    return FairSlots(STREAMS, RESERVED_STREAMS, STREAMS_PER_CALLER)


def routes(edge: Edge, events: Events, places: FairSlots) -> Router:
    """Return the router for `/v1/events`."""
    router = Router(edge)

    @router.stream(api.follow_events)
    async def follow_events(
        request: Request,
        *,
        follow: bool = False,
        since: str | None = None,
        type: Sequence[str] = (),  # noqa: A002  # the parameter's name in the API
        action: Sequence[str] = (),
        name: Sequence[str] = (),
    ) -> Lines[api.EventLine]:
        principal = await edge.principal(request)
        wanted = EventFilter.of(type, action, name)
        caller = caller_of(request.scope)

        def who() -> Principal:
            return principal_of(caller, edge.store.view)

        release_slot = places.acquire(principal, "too many event streams are open; close one first")
        try:
            lines = await events.open(who, wanted, since=since, follow=follow)
        except BaseException:
            release_slot()
            raise
        end = stream_end(lines, release_slot)
        # The events of a revision are followed at once by a line with only that revision.
        return Lines(lines, "events.ended", end, ends_group=lambda line: "type" not in line)

    return router
