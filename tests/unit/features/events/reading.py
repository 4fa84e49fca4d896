"""Helpers that read the event stream as a given caller."""

from typing import Any

from strongroom.cluster.control.policy import Principal
from strongroom.cluster.features.events.operations import EventFilter, Events
from tests.unit.control.lab import ADMIN, ControlLab

ALL = EventFilter()


def get_current_revision(lab: ControlLab) -> str:
    """Return the current revision of the manager's store."""
    return str(lab.store.revision(lab.view.revision))


async def read_events(
    events: Events, since: str | None, principal: Principal = ADMIN, wanted: EventFilter = ALL
) -> list[dict[str, Any]]:
    """Return the cluster's events from `since` until now, without lines that only report a
    revision.
    """
    stream = await events.open(lambda: principal, wanted, since=since)
    lines = [dict(line) async for line in stream]
    assert set(lines[-1]) == {"revision"}
    return [line for line in lines if "type" in line]


def summarise_events(found: list[dict[str, Any]]) -> list[tuple[str, str, str]]:
    return [(event["type"], event["action"], event["name"]) for event in found]
