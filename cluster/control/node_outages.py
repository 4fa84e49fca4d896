"""Records in the audit log when a node is lost, and when it returns. Does no I/O.

The entry is part of the write that changes the node's status. So no failover loses it, and the loss
of thousands of nodes adds no transaction.

A node that keeps disconnecting (*flapping*) must not flood the log. From its third loss in a row,
the log treats it as down, until `QUIET_S` have passed without another loss. One entry then records
the return, with the number of losses that were left out. So a node causes at most six entries in
`QUIET_S`, and the log never says that a node was ready while it was down.
"""

from typing import Final

from msgspec.structs import replace

from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.audit_changes import NODE_DOWN, NODE_READY
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.plurals import counted
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.members import NodeState, NodeStatusRecord
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import Stored, View

QUIET_S: Final = 600.0
"""Losses count as *in a row* if less than this time lies between them."""
FLAPPING_LOSSES: Final = 3


def write_loss(view: View, stored: Stored[NodeStatusRecord], by: str, now_s: float) -> Write:
    """Return the write that marks a node as down.

    `by` is the identity of the manager that decides so, or "" for the node's own manager.
    """
    before = stored.record
    is_in_row = _is_flapping(before) or not _is_quiet(before, now_s)
    losses = before.losses + 1 if is_in_row else 1
    after = replace(before, state=NodeState.DOWN, since=now_s, lost_at=now_s, losses=losses)
    node = view.nodes.get_intact(before.id)
    # A removed node's entry would appear in the history of the next node with its name.
    is_removed = node is not None and node.record.revoked_at is not None
    if is_removed or losses > FLAPPING_LOSSES:
        return Write((Replace(stored, after),))
    detail = ""
    if losses == FLAPPING_LOSSES:
        detail = "it keeps disconnecting; its return is recorded when that has ended"
    return Write((Replace(stored, after),), (_build_entry(view, after, NODE_DOWN, detail, by),))


def write_ready(
    view: View, stored: Stored[NodeStatusRecord], ready: NodeStatusRecord, now_s: float
) -> Write:
    """Return the write that replaces a node's status with `ready`, and records a return."""
    before = stored.record
    after = replace(ready, lost_at=before.lost_at, losses=before.losses)
    detail = ""
    if has_settled(after, now_s):
        after = replace(after, losses=0)
        if left_out := before.losses - FLAPPING_LOSSES:
            detail = f"after {counted(left_out, 'more outage')}, the last at "
            detail += str(iso_time(before.lost_at))
    elif _is_flapping(before) or before.state is NodeState.READY:
        return Write((Replace(stored, after),))
    return Write((Replace(stored, after),), (_build_entry(view, after, NODE_READY, detail),))


def has_settled(status: NodeStatusRecord, now_s: float) -> bool:
    """Return whether a flapping node has stayed ready, so that its return is to be recorded."""
    return _is_flapping(status) and status.state is NodeState.READY and _is_quiet(status, now_s)


def _is_flapping(status: NodeStatusRecord) -> bool:
    return status.losses >= FLAPPING_LOSSES


def _is_quiet(status: NodeStatusRecord, now_s: float) -> bool:
    # A time far in the future comes from a wrong clock, and must not hold the entry back.
    return status.lost_at is None or abs(now_s - status.lost_at) >= QUIET_S


def _build_entry(
    view: View, status: NodeStatusRecord, action: str, detail: str, by: str = ""
) -> AuditEntry:
    """Return the entry for a node's new status. A damaged record costs it only a name."""
    node, cluster = view.nodes.get_intact(status.id), view.cluster.get_intact(CLUSTER_ID)
    own = cluster and SpiffeId(cluster.record.trust_domain, Kind.MANAGER, status.manager_id)
    return AuditEntry(
        at=status.since,
        caller=by or str(own or f"manager/{status.manager_id}"),
        action=action,
        resource=f"node/{node.record.name if node else status.id}",
        allowed=True,
        detail=detail,
    )
