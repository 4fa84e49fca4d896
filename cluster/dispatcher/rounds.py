"""Divides a large delivery into rounds; the next one begins when the agent has acknowledged.

So neither the manager nor the agent holds more values at once than those of one round, and the
agent never writes files for so long that its connection times out. A small change waits for one
round at most, because the smallest go first. Removals never wait. A service that waits is left out
of a Delta. A Snapshot removes what it does not name, so there it is a placeholder, for which agents
of all releases keep the files. Source: docs/design/internals.md#large-assignments.
"""

from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final, NamedTuple

from strongroom.cluster.dispatcher.assignments import Assignments, difference, versions_of
from strongroom.cluster.dispatcher.capacity import value_bytes
from strongroom.cluster.dispatcher.manifests import deferred
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.message_parts import encoded_bytes
from strongroom.cluster.store.records.services import task_id
from strongroom.cluster.store.view import View

ROUND_BYTES: Final = 4 * 1024 * 1024
"""A round ends with the service that takes its files and assignments beyond this size."""
_MANIFEST_BYTES: Final = wire.MAX_MESSAGE_BYTES - 16 * 1024
"""The size limit for a manifest's services, which leaves room for revisions and request ids."""
_SHORTEST_INSERT: Final = len('{{secret "a"}}')
_LARGEST_RENDERED: Final = 1024 * 1024


class Round(NamedTuple):
    """The next step of a delivery."""

    assignments: dict[str, wire.ServiceAssignment]
    """All assignments that the node has after this round."""
    size_bytes: int


@dataclass(slots=True)
class Rounds:
    """Divides one session's deliveries into rounds of limited size."""

    node_id: NodeId
    accepts_parts: bool
    """Whether the agent accepts a manifest in parts. If not, each must fit into one message."""
    unacknowledged_bytes: int = 0
    has_more: bool = False
    """Whether the round that was planned last left services for a later one."""

    def plan(
        self,
        view: View,
        desired: Assignments,
        sent: Assignments | None,
        held: AbstractSet[wire.VersionKey],
    ) -> Round:
        """Return the next round towards `desired`. `sent` is None if the round sends a Snapshot."""
        if sent is None:
            changed, allowed = tuple(desired.values()), ROUND_BYTES
            assignments = {i: deferred(service) for i, service in desired.items()}
            manifest = encoded_bytes(tuple(assignments.values()))
        else:
            plan = difference(sent, desired)
            changed, allowed = plan.changed, ROUND_BYTES - self.unacknowledged_bytes
            assignments = {i: service for i, service in sent.items() if i in desired}
            manifest = encoded_bytes(plan.removed)
        costs: list[tuple[int, int, str]] = []
        for service in changed:
            is_free = sent is None and self._is_in_place(view, service, held)
            encoded = encoded_bytes(service)
            work = 0 if is_free or service.fault else encoded + _files_bytes(view, service)
            costs.append((work, encoded, service.service_id))
        total, self.has_more = 0, False
        for work, encoded, service_id in sorted(costs):
            is_too_large = not self.accepts_parts and manifest + encoded > _MANIFEST_BYTES
            if total >= allowed or is_too_large:
                self.has_more = True
                continue
            total, manifest = total + work, manifest + encoded
            assignments[service_id] = desired[service_id]
        return Round(assignments, total)

    def _is_in_place(
        self, view: View, service: wire.ServiceAssignment, held: AbstractSet[wire.VersionKey]
    ) -> bool:
        """Return whether the agent has nothing to write for a service, as after a reconnect."""
        stored = view.task_statuses.get_intact(task_id(ServiceId(service.service_id), self.node_id))
        if stored is None or stored.record.error:
            return False
        mounted = {wire.VersionKey(file.secret_id, file.version) for file in stored.record.mounted}
        return stored.record.spec_number == service.spec_number and (
            versions_of(service) <= mounted.intersection(held)
        )


def _files_bytes(view: View, service: wire.ServiceAssignment) -> int:
    distinct = {(file.secret_id, file.version): file for file in service.files}
    sizes = {key: _file_bytes(view, file) for key, file in distinct.items()}
    return sum(sizes[file.secret_id, file.version] for file in service.files)


def _file_bytes(view: View, file: wire.FileSpec) -> int:
    """Return the size of a file; for a template, an estimate from its text and largest insert."""
    size = value_bytes(view, wire.VersionKey(file.secret_id, file.version))
    inserted = {wire.VersionKey(insert.secret_id, insert.version) for insert in file.template or ()}
    largest = max((value_bytes(view, key) for key in inserted), default=0)
    return size + min(size // _SHORTEST_INSERT * largest, _LARGEST_RENDERED)
