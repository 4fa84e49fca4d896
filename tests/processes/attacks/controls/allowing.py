"""A policy that grants every request, for the controls of rights."""

from datetime import datetime

from strongroom.cluster.control.policy import Action, Principal, Resource
from strongroom.cluster.store.records.audit import AuditEntry


def allow(
    principal: Principal, action: Action, resource: Resource, now: datetime, detail: str = ""
) -> AuditEntry:
    """A policy that allows."""
    return AuditEntry(
        at=now.timestamp(), caller=principal.name, action=action.value,
        resource=str(resource), allowed=True, detail=detail,
    )  # fmt: skip
