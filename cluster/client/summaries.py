"""What both the command and the web page derive from a response."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from strongroom.cluster.protocol.api.audit import AuditLogEntry
    from strongroom.cluster.protocol.api.status import ClusterSummary


def with_delivery_names(entry: "AuditLogEntry") -> "AuditLogEntry":
    """Return an entry for people: a delivery has names in place of ids, where they are known."""
    delivery = entry.get("delivery")
    if delivery is None:
        return entry
    objects = (
        f"{one['resource'] or one['id']} version {one['version']}" for one in delivery["objects"]
    )
    caller = f"node/{delivery['node']}" if delivery["node"] else entry["caller"]
    return {**entry, "caller": caller, "detail": ", ".join(objects)}


def list_api_addresses(status: "ClusterSummary") -> list[str]:
    """Return the API addresses of the managers that have joined."""
    joined = (one for one in status["managers"] if one.get("state") != "joining")
    return [manager["api_address"] for manager in joined if manager.get("api_address")]
