"""Decides which work must wait after a restore or quorum recovery, which may lose writes. Pure.

A node is *awaited* until it is admitted and has had a session with this incarnation, or has missed
the grace period for that. Until then nobody knows what it has, so it keeps its tasks, and the
versions and credentials of its secrets stay.

A restore also *pauses* the work that managers begin by themselves, and all calls of hooks. The
restored cluster may be a drill beside the running one, whose passwords a hook would change. The
pause ends when the nodes of the backup have come over, or on command. Source:
docs/how-to/backup.md#restore.
"""

from typing import Final

from strongroom.cluster.control.rules.recovery.nodes_ahead import get_open_report
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.seal.keyring import FORMAT_2
from strongroom.cluster.store.records import secrets
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord
from strongroom.cluster.store.records.deliveries import receipt_id
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import LostVersion, NodeRecord, NodeState, name_id
from strongroom.cluster.store.records.services import TaskRecord
from strongroom.cluster.store.view import View

PAUSE_ID: Final = name_id(Kind.CLUSTER, "rotations-paused")
"""The id of the NameRecord that marks rotations as paused after a restore.

Its `owner` is the time of the restore, in Unix seconds. A NameRecord is used because every store
format has that kind.
"""
DISCARDED: Final = ServiceId("a" * 26)
"""A placeholder service id for receipts which record that an operator discarded a lost version."""
REPORTED: Final = ServiceId("b" + "a" * 25)
"""A placeholder service id for receipts of the lost versions that an evicted node reported."""

_PAUSED: Final = "rotations are paused after a restore; see `strongroom backup lost`"
_AWAITED: Final = "a node that has the secret has not returned after the restore or recovery"
_UNDECIDED: Final = "a node has a version that the store lacks; see `strongroom backup lost`"


def is_copy(view: View) -> bool:
    """Return whether the store was restored, recovered, migrated or found reverted."""
    stored = view.cluster.get_intact(CLUSTER_ID)
    return stored is not None and stored.record.incarnation_counter > stored.record.created_at


def after_lost(view: View, now_s: float) -> int:
    """Return a version number higher than any used so far, including those of lost versions.

    A node that has version 3 of the lost store would not fetch another version 3. No secret gets
    more than one version a second, so the cluster's age is above the number of lost ones. It also
    differs each time that the same backup is restored.
    """
    cluster = view.cluster.rows[CLUSTER_ID].record
    known = max((stored.record.next_number for stored in view.secrets.values()), default=1)
    age_s = max(1, int(now_s - cluster.created_at))
    return max(known, cluster.first_version) + age_s


def is_inherited(view: View, at_s: float) -> bool:
    """Return whether `at_s` is before the store's last restore, recovery, migration or revert.

    The incarnation's counter is the time of that event.
    """
    return is_copy(view) and at_s <= _get_cluster(view).incarnation_counter


def may_lack_receipts(view: View, since_s: float) -> bool:
    """Return whether a restore or recovery after `since_s` may have lost receipts."""
    return is_inherited(view, since_s) and _get_cluster(view).first_version > 1


def is_new_version(view: View, version: secrets.SecretVersion) -> bool:
    """Return whether a version was created after the restore or recovery."""
    is_skipped_to = version.number >= _get_cluster(view).first_version > 1
    return is_copy(view) and (is_skipped_to or not is_inherited(view, version.created_at))


def is_replaced(view: View, secret: secrets.SecretRecord, lost_number: int) -> bool:
    """Return whether a secret was rotated after one of its versions was lost.

    New versions skip the lost numbers, so a higher number still shows it after another restore.
    """
    return is_new_version(view, secret.primary) or secret.primary.number > lost_number


def is_awaited(view: View, node_id: str) -> bool:
    """Return whether a node waits for admission, or has not reported to this incarnation yet.

    A node that waits by its own report is not awaited: any node could delay the others so.
    """
    node = view.nodes.get_intact(node_id)
    if node is None or node.record.revoked_at is not None or get_open_report(view, node.record):
        return False
    status = view.node_statuses.get_intact(node_id)
    return node.record.waits or (status is not None and status.record.state is NodeState.UNKNOWN)


def has_former_certificate(view: View, node: NodeRecord) -> bool:
    """Return whether a node has had no certificate since `backup restore --new-authorities`."""
    return not node.not_after and bool(_get_cluster(view).former_authorities)


def has_awaited_nodes(view: View) -> bool:
    """Return whether any node has yet to return after a restore or recovery."""
    return any(is_awaited(view, stored.record.id) for stored in view.nodes.intact())


def is_on_awaited_node(view: View, secret_id: str) -> bool:
    """Return whether an awaited node has a task that uses a secret."""
    return is_copy(view) and any(
        is_awaited(view, task.record.node_id)
        for service_id in view.service_ids_with_secret(secret_id)
        for task in view.tasks_of_service(ServiceId(service_id))
    )


def is_paused(view: View) -> bool:
    """Return whether a restore has paused rotations."""
    return PAUSE_ID in view.names.rows


def may_be_drill(view: View) -> bool:
    """Return whether rotations are paused, and no node of the backup was admitted."""
    if not is_paused(view):
        return False
    # Not the start of this incarnation: a drill may have joined nodes of its own and migrated.
    restored_at = float(view.names.rows[PAUSE_ID].record.owner)
    nodes = (stored.record for stored in view.nodes.intact())
    return not any(
        node.serials and node.revoked_at is None and node.created_at < restored_at for node in nodes
    )


def may_resume(view: View) -> bool:
    """Return whether paused rotations may resume: the backup's nodes are back or were removed."""
    return is_paused(view) and not may_be_drill(view) and not has_awaited_nodes(view)


def is_discarded(view: View, node_id: str, secret_id: str, version: int) -> bool:
    """Return whether an operator has discarded a version that a node has."""
    key = SecretId(secret_id), VersionNumber(version)
    return view.receipts.get(receipt_id(*key, NodeId(node_id), DISCARDED)) is not None


def list_retained(view: View, node_id: NodeId, service_id: ServiceId) -> list[LostVersion]:
    """Return the versions that a node retains for a service and that differ from the store's."""
    status = view.node_statuses.get_intact(node_id)
    service = view.services.get_intact(service_id)
    if status is None or service is None:
        return []
    return [
        lost
        for lost in status.record.lost
        if not lost.is_dropped and (not lost.services or service.record.name in lost.services)
    ]


def retains_lost_version(view: View, task: TaskRecord, secret: secrets.VersionedRecord) -> bool:
    """Return whether a task's file has a version of a secret that the store does not know."""
    return any(
        lost.secret_id == secret.id
        and all(version.number != lost.version for version in secret.versions)
        for lost in list_retained(view, task.node_id, task.service_id)
    )


def explain_automatic_wait(view: View, secret: secrets.SecretRecord) -> str:
    """Return why a secret's automatic rotations and revocations wait after a restore, or ""."""
    if not is_copy(view):
        return ""
    # Format 1 does not record which versions are lost.
    has_hook = secret.schedule is not None and bool(secret.schedule.hook)
    if is_paused(view) and (has_hook or view.format < FORMAT_2 or has_awaited_nodes(view)):
        return _PAUSED
    if is_on_awaited_node(view, secret.id):
        return _AWAITED
    return _UNDECIDED if _is_undecided(view, secret) else ""


def explain_rotation_wait(
    view: View, secret: secrets.SecretRecord, rotation: secrets.RotationRecord
) -> str:
    """Return why an open rotation must wait after a restore, or ""."""
    if rotation.hook and may_be_drill(view):
        return _PAUSED
    return explain_automatic_wait(view, secret) if is_inherited(view, rotation.started_at) else ""


def may_revoke(view: View, secret: secrets.SecretRecord) -> bool:
    """Return whether a secret's pending revocations may run, or must wait after a restore."""
    if may_be_drill(view):
        return False
    return is_new_version(view, secret.primary) or not explain_automatic_wait(view, secret)


def _is_undecided(view: View, secret: secrets.SecretRecord) -> bool:
    """Return whether a node retains a version of a secret that nobody has begun to replace."""
    has_rotation = secret.queued is not None or any(
        stored.record.finished_at is None for stored in view.rotations_of(SecretId(secret.id))
    )
    if has_rotation and not is_inherited(view, secret.updated_at):
        return False  # an operator's request waits behind the backup's rotation, or has joined it
    return any(
        lost.secret_id == secret.id
        and not lost.is_dropped
        and not is_discarded(view, status.record.id, lost.secret_id, lost.version)
        and (node := view.nodes.get_intact(status.record.id)) is not None
        and node.record.revoked_at is None
        for status in view.node_statuses.intact()
        for lost in status.record.lost
    )


def _get_cluster(view: View) -> ClusterRecord:
    return view.cluster[CLUSTER_ID].record
