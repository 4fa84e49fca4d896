"""Finds out whether a refused request was about an object that exists. Pure.

The audit log lists only such objects, so that made-up names can neither flood a list nor push a
real name out of it. The caller must not learn the result, so no lookup here can fail: even an error
about a damaged record would reveal that the object exists.
"""

from typing import Final

from strongroom.cluster.control.policy import Resource
from strongroom.cluster.control.rules.rights.record_changes import name_object
from strongroom.cluster.protocol.audit_changes import UNLOCK_KEY
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import name_id
from strongroom.cluster.store.view import View

_KINDS: Final = {kind.value: kind for kind in Kind if kind is not Kind.SECRET_VALUE}


def find_existing(view: View, resource: Resource) -> str:
    """Return the name by which the log is searched for an object, or "" if there is no object.

    An id, or a name in another case, gives the same result as the object's own name.
    """
    if resource.kind == UNLOCK_KEY:
        cluster = view.cluster.rows.get(CLUSTER_ID)
        keys = cluster.record.unlock_keys if cluster else ()
        return str(resource) if any(key.name == resource.name for key in keys) else ""
    if (kind := _KINDS.get(resource.kind)) is None:
        return ""
    rows, named = view.table(kind).rows, view.names.rows.get(name_id(kind, resource.name))
    stored = (rows.get(named.record.owner) if named else None) or rows.get(resource.name)
    return "" if stored is None else name_object(stored.record)
