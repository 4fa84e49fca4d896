"""Finds the objects that an audit entry is about, besides the one in its `resource`.

A query for an object must not look complete and miss a part of its history. But an entry has only
one resource: a retirement has just `secret`, and an enrolment just `operator`. The entry's
`changes` and `subjects` name the others.
"""

from collections.abc import Iterator
from typing import Final

from strongroom.cluster.features.audit_reports import older_entries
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
    if entry.subjects is None:
        yield from older_entries.read_changed_objects(entry)


def list_involved_objects(entry: AuditEntry) -> Iterator[str]:
    """Yield the objects that the entry's action only involved, such as an attached secret."""
    if entry.subjects is None:
        yield from older_entries.read_involved_objects(entry)
    else:
        yield from (*entry.subjects.mentioned, *entry.subjects.existing)
    for change in entry.changes:
        if kind := _KIND_OF_VALUE.get(change.setting):
            values = filter(None, (change.old, change.new))
            yield from (f"{kind}/{value.partition(':')[0]}" for value in values)  # "bob:use"
