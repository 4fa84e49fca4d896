"""Events: who created, changed or removed which objects."""

from collections.abc import Iterator, Sequence
from typing import Annotated, NotRequired, TypedDict

from strongroom.cluster.protocol.api.declaration import Bounds, operation

Attributes = dict[str, int | str | None]


class EventLine(TypedDict):
    """One line of the event stream: an event or a progress marker.

    A progress marker has no `type`, and means that all events up to `revision` have been sent.
    """

    revision: str
    history_starts: NotRequired[bool]
    """True if the available history starts at `revision`: older events are no longer stored."""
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
    """The object's changed attributes.

    As in Docker Swarm, the key `NAME.old` has the previous value of the attribute NAME, and
    `NAME.new` has the new value.
    """


@operation("GET", "/v1/events")
def follow_events(
    *,
    follow: bool = False,
    since: Annotated[str | None, Bounds(max_length=100)] = None,
    type: Annotated[Sequence[str], Bounds(max_length=50)] = (),  # noqa: A002  # its name in the API
    action: Annotated[Sequence[str], Bounds(max_length=50)] = (),
    name: Annotated[Sequence[str], Bounds(max_length=50)] = (),
) -> Iterator[EventLine]:
    """Show who created, changed or removed which objects.

    The response has one JSON object per line, oldest first. `type`, `action` and `name` are
    filters.

    By default, it lists all stored events. With `follow`, it streams new events instead. In both
    modes, `since` makes it start after a given revision.

    A line with only a `revision` means that all events up to that revision have been sent. Pass
    that revision as `since` to resume. `"history_starts": true` means that earlier events are no
    longer available.
    """
