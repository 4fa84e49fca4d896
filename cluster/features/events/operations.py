"""Streams events, which say who changed which object of the cluster, in commit order.

An operator sees only the events of objects that the operator may list. Access is checked again for
each event, so a change of labels also affects open streams.

Events are not stored, but computed by comparing a record before and after a change. No field of an
event can hold a secret value. Event types and actions have the same names as in `docker events`.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.control.policy import Action, Principal, Resource, in_reach, sees_all
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.features.events import record_history
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.events import Attributes, EventLine
from strongroom.cluster.protocol.errors import HistoryGone, InvalidRequest
from strongroom.cluster.protocol.ids import Revision, ServiceId
from strongroom.cluster.protocol.notices import FAILURES
from strongroom.cluster.store.majority import Majority
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NodeRecord, NodeStatusRecord, OperatorRecord
from strongroom.cluster.store.records.secrets import SecretRecord, VersionedRecord
from strongroom.cluster.store.records.services import ServiceRecord, TaskStatusRecord

RESOURCE: Final = Resource("event")
KEEPALIVE_S: Final = 10.0
"""The idle time after which an event stream sends a keepalive with the current revision."""
MAX_VIEW_LAG_S: Final = 10.0
"""How long to wait for the manager's in-memory view to reach an event's revision.

The view must be that recent, because it is used to check who may see the event.
"""
KINDS: Final = (
    Kind.SECRET, Kind.CONFIG, Kind.SERVICE, Kind.NODE, Kind.NODE_STATUS, Kind.MANAGER,
    Kind.OPERATOR, Kind.TASK_STATUS,
)  # fmt: skip
TYPES: Final = ("secret", "config", "service", "node", "manager", "operator")
ACTIONS: Final = ("create", "update", "remove")


@dataclass(frozen=True, slots=True)
class EventFilter:
    """Selects events by type, action and object name. An empty set matches every event."""

    types: frozenset[str] = frozenset()
    actions: frozenset[str] = frozenset()
    names: frozenset[str] = frozenset()

    @classmethod
    def of(cls, types: Sequence[str], actions: Sequence[str], names: Sequence[str]) -> EventFilter:
        """Create a filter. Raises InvalidRequest for an unknown event type or action."""
        if not set(types) <= set(TYPES):
            raise InvalidRequest(f"the types of events are {', '.join(TYPES)}")
        if not set(actions) <= set(ACTIONS):
            raise InvalidRequest(f"the actions of events are {', '.join(ACTIONS)}")
        return cls(frozenset(types), frozenset(actions), frozenset(names))

    def matches(self, event: Event) -> bool:
        """Return whether an event is wanted."""
        return (
            (not self.types or event.type in self.types)
            and (not self.actions or event.action in self.actions)
            and (not self.names or event.name in self.names)
        )


@dataclass(frozen=True, slots=True)
class Event:
    """The creation, update or removal of one object, such as a secret or a node."""

    type: str
    action: str
    id: str
    name: str
    attributes: Attributes = field(default_factory=dict)
    labels: tuple[Mapping[str, str], ...] = ()
    """The object's labels before and after the change, used only for access checks.

    An operator who has access through either set of labels sees the event.
    """

    def visible_to(self, principal: Principal) -> bool:
        """Return whether an operator may see this event.

        Deployers and members get their access through labels. They see an event only if it concerns
        a secret, config or service that they can access.
        """
        return sees_all(principal) or any(in_reach(principal, labels) for labels in self.labels)


def event_of(
    audited: record_history.AuditedChange, name_of_node: Callable[[str], str]
) -> Event | None:
    """Convert a change of a stored record into an event.

    Returns None if the change is of no interest to operators, such as a counter of failed
    comparisons. `name_of_node` returns a node's name, given its id.
    """
    if audited.entry is not None and audited.entry.action == Action.SECRET_COMPARE:
        return None  # It only counts mismatches; a dry run must not look like an update.
    change = audited.change
    known = [record for record in (change.before, change.after) if record is not None]
    if change.kind is Kind.NODE_STATUS:
        changes = _changes(change.before, change.after)
        name = name_of_node(change.id)
        # The status record is removed with the node's own record, which makes the event.
        if change.after is None or not changes:
            return None
        return Event("node", "update", change.id, name, changes)
    existed, exists = _exists(change.before), _exists(change.after)
    if not (existed or exists):
        return None
    action = "update" if existed and exists else "create" if exists else "remove"
    changes = _changes(change.before if existed else None, change.after) if exists else {}
    return Event(change.kind.value, action, change.id, _name(known[-1]), changes, _labels(known))


class Events:
    """Streams of events for operators."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    async def open(
        self,
        who: Callable[[], Principal],
        wanted: EventFilter,
        *,
        since: str | None = None,
        follow: bool = False,
    ) -> AsyncGenerator[EventLine]:
        """Return a stream of the events that match `wanted` and come after the revision `since`.

        - With `follow`, the stream keeps waiting for new events. `since` defaults to now.
        - Without `follow`, the stream ends at the present. `since` defaults to the oldest available
          revision.

        `who` returns the operator's current rights. It is called again for each revision, so the
        stream ends if the rights are revoked.

        Raises PermissionDenied, InvalidRequest, or HistoryGone if `since` is too old. Iterating
        over the stream may raise HistoryGone or NoQuorum.
        """
        store = self._requests.store
        self._requests.check(who(), Action.EVENT_LIST, RESOURCE)
        start = None if since is None else await self._resolve_revision(since)
        up_to = None if follow else await store.mark()
        if start is None and follow:
            start = store.view.revision
        past = record_history.RecordHistory(store, KINDS)
        await past.begin(start)
        return self._lines(past, who, wanted, up_to)

    async def _resolve_revision(self, since: str) -> int:
        store = self._requests.store
        seen = Revision.parse(since)
        if seen.incarnation.counter < store.incarnation.counter:
            raise HistoryGone(
                "that revision is of an earlier incarnation of the store; read the current state, "
                "and follow from now"
            )
        await store.catch_up(seen)
        if seen.incarnation != store.incarnation or seen.number < 1:
            raise InvalidRequest("this store has no such revision")
        return seen.number

    async def _lines(
        self,
        past: record_history.RecordHistory,
        who: Callable[[], Principal],
        wanted: EventFilter,
        up_to: int | None,
    ) -> AsyncGenerator[EventLine]:
        store, clock = self._requests.store, self._requests.clock
        reached, sent_s = past.since, clock.monotonic_s()
        if past.cut:
            yield {"revision": str(store.revision(reached)), "history_starts": True}
        elif up_to is None:
            # The client can resume from here even if the connection is lost at once.
            yield {"revision": str(store.revision(reached))}
        async with contextlib.aclosing(
            _with_keepalive(past.revisions(), store.majority)
        ) as revisions:
            async for batch in revisions:
                found: list[EventLine] = []
                if batch is not None:
                    if up_to is not None and batch.revision > up_to:
                        return
                    reached = batch.revision
                    found = await self._events(batch, who, wanted)
                for line in found:
                    yield line
                # Revisions without a matching event count as silence.
                if found or reached == up_to or clock.monotonic_s() - sent_s >= KEEPALIVE_S:
                    yield {"revision": str(store.revision(reached))}
                    sent_s = clock.monotonic_s()
                if reached == up_to:
                    return

    async def _events(
        self,
        batch: record_history.RevisionChanges,
        who: Callable[[], Principal],
        wanted: EventFilter,
    ) -> list[EventLine]:
        if not batch.changes:
            return []
        store = self._requests.store
        # Rights are checked by the records at this revision or later, never earlier.
        await store.view.wait_for(batch.revision, MAX_VIEW_LAG_S)
        principal = who()
        self._requests.check(principal, Action.EVENT_LIST, RESOURCE)
        revision = str(store.revision(batch.revision))
        lines: list[EventLine] = []
        for change in batch.changes:
            event = self._event_of(change)
            if event is not None and wanted.matches(event) and event.visible_to(principal):
                lines.append(_line(revision, event, change))
        return lines

    def _event_of(self, audited: record_history.AuditedChange) -> Event | None:
        if audited.change.kind is Kind.TASK_STATUS:
            return self._event_of_task(audited.change.before, audited.change.after)
        return event_of(audited, self._name_of_node)

    def _event_of_task(self, before: Record | None, after: Record | None) -> Event | None:
        """Return an event if the error of a task's on-change command has changed, or else None.

        `before` and `after` are the task's old and new status records. A first failure and a
        recovery both count as changes. The event is reported as an update of the service.
        """
        old = before.notice.describe(FAILURES) if isinstance(before, TaskStatusRecord) else ""
        if not isinstance(after, TaskStatusRecord) or after.notice.describe(FAILURES) == old:
            return None
        service_id, _, node_id = after.id.partition(".")
        stored = self._requests.store.view.services.get(ServiceId(service_id))
        if stored is None:
            return None
        attributes: Attributes = {
            "node": self._name_of_node(node_id),
            "on_change_error.old": old,
            "on_change_error.new": after.notice.describe(FAILURES),
        }
        service = stored.record
        return Event(
            "service", "update", service_id, service.name, attributes, (service.spec.labels,)
        )

    def _name_of_node(self, node_id: str) -> str:
        stored = self._requests.store.view.nodes.get(node_id)
        return stored.record.name if stored is not None else node_id


def _line(revision: str, event: Event, audited: record_history.AuditedChange) -> EventLine:
    entry = audited.entry
    return {
        "revision": revision,
        "type": event.type,
        "action": event.action,
        "id": event.id,
        "name": event.name,
        "at": iso_time(entry.at) if entry is not None else None,
        "by": entry.caller if entry is not None else None,
        "cause": entry.action if entry is not None else None,
        "request_id": (entry.request_id or None) if entry is not None else None,
        "attributes": event.attributes,
    }


async def _with_keepalive(
    revisions: AsyncGenerator[record_history.RevisionChanges], majority: Majority
) -> AsyncGenerator[record_history.RevisionChanges | None]:
    """Yield the items of `revisions`, and a None after every `KEEPALIVE_S` idle seconds.

    Each None tells the caller to send a keepalive to the client. An error is raised if this manager
    loses contact with the majority of managers.
    """
    coming: asyncio.Task[record_history.RevisionChanges | None] | None = None
    try:
        while True:
            coming = coming or asyncio.create_task(_next(revisions))
            async with majority.required():
                await asyncio.wait((coming,), timeout=KEEPALIVE_S)
            if not coming.done():
                yield None
                continue
            arrived, coming = coming.result(), None
            if arrived is None:
                return
            yield arrived
    finally:
        if coming is not None:
            coming.cancel()
            await asyncio.gather(coming, return_exceptions=True)
        await revisions.aclose()


async def _next(
    revisions: AsyncIterator[record_history.RevisionChanges],
) -> record_history.RevisionChanges | None:
    return await anext(revisions, None)


def _exists(record: Record | None) -> bool:
    """Return whether `record` describes an object that has not been removed.

    The records of nodes, operators and managers stay in the store after their removal.
    """
    match record:
        case None:
            return False
        case NodeRecord():
            return record.revoked_at is None
        case OperatorRecord():
            return record.removed_at is None
        case ManagerRecord():
            return record.state in {ManagerState.PENDING, ManagerState.ACTIVE}
        case _:
            return True


def _name(record: Record) -> str:
    match record:
        case VersionedRecord() | ServiceRecord() | NodeRecord() | ManagerRecord():
            return record.name
        case _:
            return record.id


def _labels(records: Sequence[Record]) -> tuple[Mapping[str, str], ...]:
    """Return the labels of each secret, config and service in `records`, for access checks."""
    found: list[Mapping[str, str]] = []
    for record in records:
        match record:
            case VersionedRecord():
                found.append(record.labels)
            case ServiceRecord():
                found.append(record.spec.labels)
            case _:
                pass
    return tuple(found)


def _changes(before: Record | None, after: Record | None) -> Attributes:
    """Compare two states of a record, and return the differences as an event's attributes.

    As in Docker Swarm, a changed attribute NAME gives the two keys `NAME.old` and `NAME.new`.
    """
    old, new = _attributes(before), _attributes(after)
    changes: Attributes = {}
    for name, value in new.items():
        if old.get(name) == value:
            continue
        if name in old:
            changes[f"{name}.old"] = old[name]
        changes[f"{name}.new"] = value
    return changes


def _backup(manager: ManagerRecord) -> Attributes:
    """Return event attributes for a manager's last successful backup and last backup error."""
    backup = manager.backup
    if backup is None:
        return {}
    found = {"backup": iso_time(backup.good_at or None), "backup_error": backup.error or None}
    return {name: value for name, value in found.items() if value is not None}


def _attributes(record: Record | None) -> Attributes:
    match record:
        case SecretRecord():
            warned = record.primary.warned
            return {"version": record.primary.number, **({"warning": warned} if warned else {})}
        case ServiceRecord():
            return {"spec": record.spec_number}
        case NodeRecord():
            return {"availability": record.availability.value}
        case NodeStatusRecord():
            return {"state": record.state.value, "rival": record.rival_address or None}
        case ManagerRecord():
            return {"state": record.state.value, **_backup(record)}
        case OperatorRecord():
            return {"role": record.role.value}
        case _:
            return {}
