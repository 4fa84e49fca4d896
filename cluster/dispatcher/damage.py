"""What a node is sent for a service whose files depend on a damaged record. Pure.

Leaving the service out would make the agent remove its files, and sending nothing would stop the
node's other services. Source: docs/how-to/audit.md#integrity.
"""

from typing import Final

from strongroom.cluster.dispatcher.assignments import Assignments
from strongroom.cluster.dispatcher.manifests import placeholder
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.wire import ServiceAssignment
from strongroom.cluster.store.records import TaskState
from strongroom.cluster.store.view import View

REASON: Final = (
    "a stored secret or config that it needs is damaged, so its files stay as they are; see "
    "docs/how-to/audit.md#integrity"
)


def retained_assignments(
    view: View, node_id: NodeId, sent: Assignments
) -> dict[str, ServiceAssignment]:
    """Return assignments that change no file, for the node's services that damage affects.

    Raises IntegrityError if a service that is not in `sent` is damaged itself: it has no name.
    """
    if not view.faults:
        return {}
    tasks = (stored.record for stored in view.tasks_of_node(node_id))
    running = (task.service_id for task in tasks if task.state is TaskState.RUNNING)
    return {
        service_id: sent.get(service_id) or _placeholder_of(view, service_id)
        for service_id in view.services_with_damage(running)
    }


def _placeholder_of(view: View, service_id: str) -> ServiceAssignment:
    service = view.services[service_id].record
    without_files = ServiceAssignment(
        service_id=service.id,
        name=service.name,
        uid=service.spec.uid,
        gid=service.spec.gid,
        spec_number=service.spec_number,
        files=(),
        certificate=service.spec.certificate,
    )
    return placeholder(without_files, REASON)
