"""Removes a confined secret from a node where a failed update has left it behind.

If an agent cannot apply a service's new settings, it keeps the old files. One of them may hold a
secret that is no longer allowed on that node. The manager then leaves the service out of one
manifest, which makes the agent remove the service's files.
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
    """Finds a node's failed services that still have a secret confined to other nodes."""

    _present: frozenset[str] | None = None
    """The ids of the services in the last manifest that the agent acked, or None if unknown."""
    _is_watching: bool = False

    def withhold(
        self, view: View, node_id: NodeId, assignments: dict[str, ServiceAssignment]
    ) -> dict[str, ServiceAssignment]:
        """Return `assignments` without the services that are stuck with a forbidden secret.

        When an update fails, the service's old files remain on the node. One of them may hold a
        secret that is no longer allowed there. Leaving the service out makes the agent delete its
        files.
        """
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
        """Record the agent's ack of a manifest. `sent` holds the manifest's service ids.

        Returns True if the node may still hold a secret that is forbidden there. The caller must
        then compute the assignments again, because the ack may report that the removal failed.
        """
        self._present = frozenset(sent)
        return self._is_watching


def _has_failed(view: View, node_id: NodeId, service_id: str) -> bool:
    status = view.task_statuses.get_intact(task_id(ServiceId(service_id), node_id))
    return status is not None and bool(status.record.error)
