"""An authorization policy that allows everything, for tests that disable the real policy."""

from datetime import datetime

from strongroom.cluster.control.policy import Action, Principal, Resource
from strongroom.cluster.store.records.audit import AuditEntry


def allow(
    principal: Principal, action: Action, resource: Resource, now: datetime, detail: str = ""
) -> AuditEntry:
    """Replace `policy.authorize`: allow every request."""
    return AuditEntry(
        at=now.timestamp(), caller=principal.name, action=action.value,
        resource=str(resource), allowed=True, detail=detail,
    )  # fmt: skip
