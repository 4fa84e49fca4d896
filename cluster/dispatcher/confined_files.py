"""Removes a confined secret from a node where a failed update has left it behind.

An agent that cannot apply a new spec retains the files of the earlier one. If the node may no
longer have one of them, the service is left out of one manifest, so that the agent removes them.
"""

from collections.abc import Iterable
from dataclasses import dataclass

from strongroom.cluster.control.rules.delivery.restrictions import holds_forbidden_secret
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import ServiceAssignment
from strongroom.cluster.store.records.services import task_id
from strongroom.cluster.store.view import View


@dataclass(slots=True)
class ConfinedFiles:
    """Finds one session's failed services that still have a secret forbidden on the node."""

    _present: frozenset[str] | None = None
    """The services of the last manifest that the agent acked; None: not known."""
    _is_watching: bool = False

    def withhold(
        self, view: View, node_id: NodeId, assignments: dict[str, ServiceAssignment]
    ) -> dict[str, ServiceAssignment]:
        """Return the assignments without the failed services that have a forbidden file."""
        node = view.nodes.get(node_id) if view.has_confined_secrets else None
        if node is None:
            self._is_watching = False
            return assignments
        # Receipts can outlive their files, and only an ack of the service closes them.
        holding = {
            service_id
            for service_id in assignments
            if (self._present is None or service_id in self._present)
            and holds_forbidden_secret(view, node.record, service_id)
        }
        self._is_watching = bool(holding)
        failed = {service_id for service_id in holding if _has_failed(view, node_id, service_id)}
        return {i: service for i, service in assignments.items() if i not in failed}

    def note_ack(self, sent: Iterable[str]) -> bool:
        """Record the ack of the last manifest; return whether to recompute the assignments."""
        self._present = frozenset(sent)
        return self._is_watching


def _has_failed(view: View, node_id: NodeId, service_id: str) -> bool:
    status = view.task_statuses.get_intact(task_id(ServiceId(service_id), node_id))
    return status is not None and bool(status.record.error)
