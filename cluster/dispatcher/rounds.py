"""Divides a large delivery into rounds; the next one begins when the agent has acknowledged.

So neither the manager nor the agent holds more values at once than those of one round, and a small
change waits for one round at most, because the smallest go first. Removals never wait. A service
that waits is left out of a Delta. A Snapshot removes what it does not name, so there it is a
placeholder, for which agents of all releases keep the files. Source:
docs/explanation/sessions.md#large-assignments.
"""

from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from typing import Final, NamedTuple

from strongroom.cluster.dispatcher.assignments import Assignments, difference, versions_of
from strongroom.cluster.dispatcher.capacity import value_bytes
from strongroom.cluster.dispatcher.manifests import deferred
from strongroom.cluster.protocol.message_parts import encoded_bytes
from strongroom.cluster.protocol.wire import MAX_MESSAGE_BYTES, ServiceAssignment, VersionKey
from strongroom.cluster.store.view import View

ROUND_BYTES: Final = 4 * 1024 * 1024
"""A round ends with the service that takes its values and assignments beyond this size."""
_MANIFEST_BYTES: Final = MAX_MESSAGE_BYTES - 16 * 1024
"""Leaves space for the revisions and request ids of a manifest."""


class Round(NamedTuple):
    """The next step of a delivery."""

    assignments: dict[str, ServiceAssignment]
    """All assignments that the node has after it."""
    size_bytes: int


@dataclass(slots=True)
class Rounds:
    """The rounds of one session."""

    accepts_parts: bool
    """If not, the manifest of each round must fit into one message."""
    unacknowledged_bytes: int = 0
    has_more: bool = False
    """Whether the round that was planned last left services for a later one."""

    def plan(
        self,
        view: View,
        desired: Assignments,
        sent: Assignments | None,
        held: AbstractSet[VersionKey],
    ) -> Round:
        """Return the next round towards `desired`. `sent` None: its manifest is a Snapshot."""
        if sent is None:
            changed, allowed = tuple(desired.values()), ROUND_BYTES
            assignments = {i: deferred(service) for i, service in desired.items()}
            manifest = encoded_bytes(tuple(assignments.values()))
        else:
            plan = difference(sent, desired)
            changed, allowed = plan.changed, ROUND_BYTES - self.unacknowledged_bytes
            assignments = {i: service for i, service in sent.items() if i in desired}
            manifest = encoded_bytes(plan.removed)
        missing = {one.service_id: versions_of(one) - held for one in changed}
        sizes = {key: value_bytes(view, key) for keys in missing.values() for key in keys}
        encoded = {one.service_id: encoded_bytes(one) for one in changed}

        def cost_of(service_id: str) -> int:
            if sent is None and not missing[service_id]:
                return 0  # the node has it, as after a new connection
            return encoded[service_id] + sum(sizes.get(key, 0) for key in missing[service_id])

        total = 0
        for service_id in sorted(encoded, key=lambda i: (cost_of(i), encoded[i], i)):
            if total >= allowed:
                break
            if not self.accepts_parts and manifest + encoded[service_id] > _MANIFEST_BYTES:
                continue
            total += cost_of(service_id)
            manifest += encoded[service_id]
            assignments[service_id] = desired[service_id]
            for key in missing[service_id]:
                sizes.pop(key, None)  # a value that several services share is sent once
        self.has_more = any(assignments.get(i) is not desired[i] for i in encoded)
        return Round(assignments, total)
