"""What both the command and the web page derive from a response."""

from typing import TYPE_CHECKING

from strongroom.cluster.protocol import answers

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


def with_names(entry: answers.Answer) -> answers.Answer:
    """Return an entry for people: a delivery has names in place of ids, where they are known."""
    if not isinstance(entry.get("delivery"), dict):
        return entry
    delivery = answers.nested(entry, "delivery")
    node = answers.text(delivery, "node")
    objects = (
        f"{one.get('resource') or one.get('id')} version {one.get('version')}"
        for one in answers.rows(delivery, "objects")
    )
    caller = f"node/{node}" if node else entry.get("caller")
    return {**entry, "caller": caller, "detail": ", ".join(objects)}


def list_api_addresses(status: "ClusterSummary") -> list[str]:
    """Return the API addresses of the managers that have joined."""
    joined = (one for one in status["managers"] if one.get("state") != "joining")
    return [manager["api_address"] for manager in joined if manager.get("api_address")]


def manager_addresses(status: answers.Answer) -> list[str]:
    """Return the API addresses of the managers that have joined."""
    return [
        str(manager["api_address"])
        for manager in answers.rows(status, "managers")
        if manager.get("api_address") and manager.get("state") != "joining"
    ]
