"""Finds the objects that an audit entry is about, besides the one in its `resource`.

A query for an object must not look complete and miss a part of its history. But an entry has only
one resource: a retirement has just `secret`, and an enrolment just `operator`. Since store format
8, the entry's changes name the objects. For older entries, the names are read from `detail`.
"""

import re
from collections.abc import Iterator
from typing import Final

from strongroom.cluster.control.policy import Action
from strongroom.cluster.control.rules.secrets.comparisons import compared_names
from strongroom.cluster.control.rules.services.attachments import described_resources
from strongroom.cluster.protocol.audit_changes import EVICTED_NODE, TASK, UNLOCK_KEY
from strongroom.cluster.store.records.audit import AuditEntry

_KIND_OF_VALUE: Final = {
    "hook": "hook",
    TASK: "node",
    EVICTED_NODE: "node",
    UNLOCK_KEY: "unlock-key",
    "member": "operator",
    "waiting-member": "operator",
}
"""The settings whose values name another object, and the kinds of those objects."""


def list_changed_objects(entry: AuditEntry) -> Iterator[str]:
    """Yield the objects that the entry's action changed, such as `secret/db`."""
    yield from (change.object for change in entry.changes)
    if not entry.allowed:
        return
    match entry.action:
        case Action.SECRET_RETIRE | Action.SECRET_WARN:  # "db/1 retired, db/1 destroyed"
            yield from (f"secret/{part.partition('/')[0]}" for part in entry.detail.split(", "))
        case Action.SECRET_EXPOSE:  # "operation ID: db api-key"
            yield from (f"secret/{name}" for name in entry.detail.partition(": ")[2].split())
        case Action.OPERATOR_REMOVE:  # "team/red: member bob: use -> none; team/blue: ..."
            yield from (part.partition(": ")[0] for part in entry.detail.split("; "))
        case Action.NODE_TRUST:  # "token ID"
            yield f"join-token/{entry.detail.removeprefix('token ')}"
        case _:
            pass


def list_involved_objects(entry: AuditEntry) -> Iterator[str]:
    """Yield the objects that the entry's action only involved, such as an attached secret."""
    if entry.action == Action.SECRET_COMPARE and entry.allowed:
        yield from (f"secret/{name}" for name in compared_names(entry.detail))
    yield from described_resources(entry)
    yield from entry.objects
    if entry.reason.startswith("join-token/"):
        yield entry.reason.partition(":")[0]
    if entry.action.startswith("team.") and not entry.changes:  # "member bob: none -> use"
        yield from (f"operator/{name}" for name in re.findall(r"\bmember (\S+): ", entry.detail))
    for change in entry.changes:
        if kind := _KIND_OF_VALUE.get(change.setting):
            values = filter(None, (change.old, change.new))
            yield from (f"{kind}/{value.partition(':')[0]}" for value in values)  # "bob:use"
