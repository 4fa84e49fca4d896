"""Extracts details from API responses, for both the command line and the web page."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from strongroom.cluster.protocol.api.audit import AuditLogEntry
    from strongroom.cluster.protocol.api.status import ClusterSummary


def with_delivery_names(entry: AuditLogEntry) -> AuditLogEntry:
    """Return an audit entry with readable names, if the entry records a delivery to a node.

    The ids of the node and the delivered secrets are replaced by their names, where known. Other
    entries are returned unchanged.
    """
    delivery = entry.get("delivery")
    if delivery is None:
        return entry
    objects = (
        f"{delivered['resource'] or delivered['id']} version {delivered['version']}"
        for delivered in delivery["objects"]
    )
    caller = f"node/{delivery['node']}" if delivery["node"] else entry["caller"]
    return {**entry, "caller": caller, "detail": ", ".join(objects)}


def list_api_addresses(status: ClusterSummary) -> list[str]:
    """Return the API addresses of the managers that have joined."""
    joined = (manager for manager in status["managers"] if manager.get("state") != "joining")
    return [manager["api_address"] for manager in joined if manager.get("api_address")]
