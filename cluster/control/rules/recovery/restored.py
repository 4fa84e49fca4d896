"""Decides which work must wait because a restore or quorum recovery may have lost writes. Pure.

A node is *awaited* until it has been admitted, and has then either connected or missed the grace
period for connecting. The files on an awaited node are unknown. So the node keeps its tasks, and
the versions of its secrets are neither replaced nor revoked automatically.

A restore also *pauses* automatic work, such as scheduled rotations, and all hook calls. The
restored cluster may be only a test copy (a *drill*), and its hooks would change passwords that the
real cluster still uses. The pause ends when the nodes in the backup have connected to the restored
cluster, or when an operator ends it. Source: docs/how-to/backup.md#restore.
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
"""The id of the `NameRecord` that marks rotations as paused after a restore.

The record's `owner` field holds the time of the restore, in Unix seconds. A `NameRecord` is used
because this record type exists in every store format.
"""
DISCARDED: Final = ServiceId("a" * 26)
"""The placeholder service id in the receipt for a discarded lost version.

A version on a node counts as lost while the store has no receipt for it. When an operator discards
the version, a receipt with this id is written, and the node then deletes the file.
"""
REPORTED: Final = ServiceId("b" + "a" * 25)
"""The placeholder service id in a receipt that was reconstructed from a node's report.

When a node is evicted, such a receipt is stored for each version that the node has but a restored
backup lacks.
"""

_PAUSED: Final = "rotations are paused after a restore; see `strongroom backup lost`"
_AWAITED: Final = "a node that has the secret has not returned after the restore or recovery"
_UNDECIDED: Final = "a node has a version that the store lacks; see `strongroom backup lost`"


def is_copy(view: View) -> bool:
    """Return whether this store began as a copy of the cluster's original store.

    That is the case after a restore, a quorum recovery, a migration, or a revert to a snapshot.
    """
    stored = view.cluster.get_intact(CLUSTER_ID)
    return stored is not None and stored.record.incarnation_counter > stored.record.created_at


def after_lost(view: View, now_s: float) -> int:
    """Return a version number that is higher than those of all versions lost in a restore.

    Numbers must not be reused: a node that has a lost version 3 would not fetch a new version 3.

    The lost numbers are unknown, but a secret is assumed to get at most one version per second. So
    the cluster's age in seconds is added to the next unused number. As a result, restoring the same
    backup twice also gives two different numbers.
    """
    cluster = view.cluster.rows[CLUSTER_ID].record
    known = max((stored.record.next_number for stored in view.secrets.values()), default=1)
    age_s = max(1, int(now_s - cluster.created_at))
    return max(known, cluster.first_version) + age_s


def is_inherited(view: View, at_s: float) -> bool:
    """Return whether data written at `at_s` was inherited from an earlier incarnation.

    That means that it predates the store's last restore, recovery, migration or revert.
    """
    return is_copy(view) and at_s <= _get_cluster(view).incarnation_counter


def may_lack_receipts(view: View, since_s: float) -> bool:
    """Return whether a restore or recovery after `since_s` may have lost receipts."""
    return is_inherited(view, since_s) and _get_cluster(view).first_version > 1


def is_new_version(view: View, version: secrets.SecretVersion) -> bool:
    """Return whether a secret version was created after the last restore or quorum recovery."""
    is_skipped_to = version.number >= _get_cluster(view).first_version > 1
    return is_copy(view) and (is_skipped_to or not is_inherited(view, version.created_at))


def is_replaced(view: View, secret: secrets.SecretRecord, lost_number: int) -> bool:
    """Return whether a rotation has superseded a version that was lost in a restore.

    `lost_number` is the lost version's number. A rotation after the restore always produces a
    higher number, so it can be recognised even after a second restore.
    """
    return is_new_version(view, secret.primary) or secret.primary.number > lost_number


def is_awaited(view: View, node_id: str) -> bool:
    """Return whether the cluster is still waiting for a node after a restore or recovery.

    It waits for the node to be admitted, and then to reconnect.

    The cluster does not wait for a node that was suspended because of its own claim that writes
    were lost (see `nodes_ahead`). Otherwise any node could stall the cluster by lying.
    """
    node = view.nodes.get_intact(node_id)
    if node is None or node.record.revoked_at is not None or get_open_report(view, node.record):
        return False
    status = view.node_statuses.get_intact(node_id)
    return node.record.waits or (status is not None and status.record.state is NodeState.UNKNOWN)


def has_former_certificate(view: View, node: NodeRecord) -> bool:
    """Return whether a node's certificate is from a CA that was replaced during a restore.

    `backup restore --new-authorities` replaces the CAs.
    """
    return not node.not_after and bool(_get_cluster(view).former_authorities)


def has_awaited_nodes(view: View) -> bool:
    """Return whether any node has yet to reconnect after a restore or quorum recovery."""
    return any(is_awaited(view, stored.record.id) for stored in view.nodes.intact())


def is_on_awaited_node(view: View, secret_id: str) -> bool:
    """Return whether a secret is used on a node that has yet to reconnect after a restore."""
    return is_copy(view) and any(
        is_awaited(view, task.record.node_id)
        for service_id in view.service_ids_with_secret(secret_id)
        for task in view.tasks_of_service(ServiceId(service_id))
    )


def is_paused(view: View) -> bool:
    """Return whether a restore has paused rotations."""
    return PAUSE_ID in view.names.rows


def may_be_drill(view: View) -> bool:
    """Return whether this cluster may be only a test restore of a cluster that is still running.

    This is assumed while rotations are paused and none of the nodes in the backup is admitted.
    """
    if not is_paused(view):
        return False
    # Not the start of this incarnation: a drill may have joined nodes of its own and migrated.
    restored_at = float(view.names.rows[PAUSE_ID].record.owner)
    nodes = (stored.record for stored in view.nodes.intact())
    return not any(
        node.serials and node.revoked_at is None and node.created_at < restored_at for node in nodes
    )


def may_resume(view: View) -> bool:
    """Return whether rotations may resume after a restore has paused them.

    They may resume once every node in the backup has reconnected or been removed, and at least one
    of those nodes was admitted.
    """
    return is_paused(view) and not may_be_drill(view) and not has_awaited_nodes(view)


def is_discarded(view: View, node_id: str, secret_id: str, version: int) -> bool:
    """Return whether an operator has chosen to discard a lost version that a node still has."""
    key = SecretId(secret_id), VersionNumber(version)
    return view.receipts.get(receipt_id(*key, NodeId(node_id), DISCARDED)) is not None


def list_retained(view: View, node_id: NodeId, service_id: ServiceId) -> list[LostVersion]:
    """Return the versions that a node keeps for a service although a restore lost them."""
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
    """Return whether a task's node still holds a version of `secret` that the store has lost."""
    return any(
        lost.secret_id == secret.id
        and all(version.number != lost.version for version in secret.versions)
        for lost in list_retained(view, task.node_id, task.service_id)
    )


def explain_automatic_wait(view: View, secret: secrets.SecretRecord) -> str:
    """Return why a secret must not be rotated or revoked automatically yet, or "".

    This applies only after a restore or a similar event. For example, a node that uses the secret
    might not have reconnected yet.
    """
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
    """Return why an unfinished rotation must wait after a restore, or "" if it may proceed."""
    if rotation.hook and may_be_drill(view):
        return _PAUSED
    return explain_automatic_wait(view, secret) if is_inherited(view, rotation.started_at) else ""


def may_revoke(view: View, secret: secrets.SecretRecord) -> bool:
    """Return whether a secret's pending revocations may run. A restore can put them on hold."""
    if may_be_drill(view):
        return False
    return is_new_version(view, secret.primary) or not explain_automatic_wait(view, secret)


def _is_undecided(view: View, secret: secrets.SecretRecord) -> bool:
    """Return whether a node holds a lost version of `secret` that no operator has dealt with.

    An operator deals with a lost version by discarding it, or by rotating the secret.
    """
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
