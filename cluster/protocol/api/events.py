"""Events: who created, changed or removed which objects."""

from collections.abc import Iterator, Sequence
from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Bounds, operation

Attributes = dict[str, int | str | None]


class EventLine(TypedDict):
    """An event. A line without `type` has only a revision: all events up to it were sent."""

    revision: str
    history_starts: NotRequired[bool]
    """True if there were events up to this revision that can no longer be read."""
    type: NotRequired[str]
    action: NotRequired[str]
    id: NotRequired[str]
    name: NotRequired[str]
    at: NotRequired[str | None]
    by: NotRequired[str | None]
    cause: NotRequired[str | None]
    """The action that caused the event, as the audit log names it."""
    request_id: NotRequired[str | None]
    attributes: NotRequired[Attributes]
    """What changed, as Swarm names it: `NAME.old` and `NAME.new`."""


@operation("GET", "/v1/events")
def follow_events(
    *,
    follow: bool = False,
    since: Annotated[str | None, Bounds(max_length=100)] = None,
    type: Annotated[Sequence[str], Bounds(max_length=50)] = (),  # noqa: A002  # its name in the API
    action: Annotated[Sequence[str], Bounds(max_length=50)] = (),
    name: Annotated[Sequence[str], Bounds(max_length=50)] = (),
) -> Iterator[EventLine]:
    """Show who created, changed or removed which objects: one JSON object per line, in commit
    order. Starts after revision `since`; without it, with everything that is retained, or from now
    on with `follow`. A line with a revision alone means that all events up to it were sent: use it
    as the next `since`. With `"history_starts": true` earlier events existed, and can no longer be
    read."""
