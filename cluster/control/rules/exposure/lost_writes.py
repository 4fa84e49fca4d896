"""Detects writes that are missing from the store, as after a revert to a snapshot. Pure.

A manager records every version, revision and certificate before sending it to a node. If a node has
something that is not on record, either writes were lost or the node is lying.

Comparing revisions is not enough, because new writes soon raise the store's revision above the
node's revision. So receipts and certificates are compared too. New writes cannot hide their
absence, because a disconnected node gets neither. Source: ADR 0034.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from strongroom.cluster.control.rules.delivery.receipts import RECEIPT_RETENTION_S
from strongroom.cluster.control.rules.recovery.admission import NodeCertificate, with_current_outage
from strongroom.cluster.control.rules.recovery.nodes_ahead import Evidence, get_report, get_revert
from strongroom.cluster.control.rules.recovery.restored import is_copy, is_inherited
from strongroom.cluster.control.rules.secrets.versions import MAX_DESTROYED_VERSIONS
from strongroom.cluster.protocol.ids import Incarnation, NodeId, SecretId
from strongroom.cluster.protocol.wire import RevisionPair, VersionKey
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.view import View

MARGIN_S: Final = 86_400.0
"""The tolerance for clock errors in the time at which a node was last connected.

Reverting a manager's machine to a snapshot may have set its clock back.
"""


class Loss(NamedTuple):
    """Evidence that some writes are missing from the store.

    `evidence` says what a node had that the store lacks: a revision, a secret version or a
    certificate. `incarnation` is the store's incarnation at the time of the missing writes.
    """

    evidence: Evidence
    incarnation: str


def find_in_holdings(
    highest: RevisionPair | None,
    held: Iterable[VersionKey],
    view: View,
    node: NodeRecord,
    now_s: float,
) -> Loss | None:
    """Return a `Loss` if a node holds data that the store has no record of, or else None.

    The node's agent reports the data: `highest` is the newest store revision that it has seen, and
    `held` lists the secret versions that it has.
    """
    if highest is None:
        return None  # a machine that joined again has the files of its earlier identity
    cluster = view.cluster[CLUSTER_ID].record
    seen, losing = Incarnation(highest.counter, highest.unique), str(cluster.incarnation)
    first = cluster.first_version
    if seen == cluster.incarnation:
        if highest.number > view.revision:
            return Loss(Evidence.REVISION, losing)
    elif str(seen) == cluster.previous_incarnation and (late := _find_late_return(view, node)):
        losing, first = cluster.previous_incarnation, late
    elif seen.counter or is_copy(view):
        # An earlier incarnation is known to have ended, and a later one may run elsewhere. A trust
        # token sets the counter of a later one to 0; only a copy would compare its files.
        return None
    # Lower numbers were lost before, and `lost_files` retains them.
    candidates = {key for key in held if key.version >= first}
    if any(_select_unexplained(view, node, candidates, now_s)):
        return Loss(Evidence.VERSION, losing)
    return None


def find_in_certificate(
    presented: NodeCertificate, view: View, node: NodeRecord, _now_s: float
) -> Loss | None:
    """Return a `Loss` if a node's certificate shows that the store has lost a renewal.

    Such a certificate is newer than all certificates in the node's record.
    """
    if presented.serial in node.serials or presented.not_after_s <= node.not_after:
        return None
    cluster = view.cluster[CLUSTER_ID].record
    if not is_inherited(view, presented.not_after_s - cluster.node_ttl_s):
        return Loss(Evidence.CERTIFICATE, str(cluster.incarnation))
    # Else an admin has chosen another certificate since, and this one may be a thief's.
    is_late = _find_late_return(view, node)
    return Loss(Evidence.CERTIFICATE, cluster.previous_incarnation) if is_late else None


def _find_late_return(view: View, node: NodeRecord) -> int:
    """Return a nonzero number if `node` reconnects late after a revert of the store, else 0.

    When a store is reverted to a snapshot, the first node to reconnect reveals the revert.
    Admitting that node starts a new incarnation. Any other node that reconnects after that is
    *late*.

    The number is the first version number of the previous incarnation. Secret versions with lower
    numbers cannot have been lost in this revert.
    """
    revert, report = get_revert(view), get_report(view, node.id)
    previous = view.cluster[CLUSTER_ID].record.previous_incarnation
    if revert is None or (report is not None and report.incarnation == previous):
        return 0
    return revert.former_first_version


def _select_unexplained(
    view: View, node: NodeRecord, held: set[VersionKey], now_s: float
) -> Iterator[VersionKey]:
    """Yield the versions that a node has (`held`) but whose delivery is not on record.

    A version is skipped if the missing receipt has a harmless explanation. For example, old
    receipts are deleted routinely.
    """
    node_id = NodeId(node.id)
    # The node has reported these before. Usually that leaves nothing, and no receipt is read.
    tasks = (view.task_statuses.get(task.record.id) for task in view.tasks_of_node(node_id))
    mounted = (file for task in tasks if task is not None for file in task.record.mounted)
    status = view.node_statuses.get(node_id)
    lost = status.record.lost if status is not None else ()
    held = held - {VersionKey(file.secret_id, file.version) for file in mounted}
    held -= {VersionKey(file.secret_id, file.version) for file in lost}
    if held:
        receipts = (stored.record for stored in view.receipts_of_node(node_id))
        held -= {VersionKey(receipt.secret_id, receipt.version) for receipt in receipts}
    for key in held:
        if not (_may_be_swept(view, node, key, now_s) or _may_be_inherited(view, node, key)):
            yield key


def _may_be_swept(view: View, node: NodeRecord, key: VersionKey, now_s: float) -> bool:
    """Return whether the node's receipt for a version may have been deleted because it was old.

    `key` identifies the secret and the version. `duties.sweep` deletes old receipts.
    """
    stored = view.source(SecretId(key.secret_id))
    if stored is None:
        return last_seen_s(view, node, now_s) - MARGIN_S <= now_s - RECEIPT_RETENTION_S
    numbers = {version.number for version in stored.record.versions}
    later = sum(number > key.version for number in numbers)
    return key.version not in numbers and later >= MAX_DESTROYED_VERSIONS


def _may_be_inherited(view: View, node: NodeRecord, key: VersionKey) -> bool:
    """Return whether the node may have received version `key` under an earlier identity.

    A machine that joins the cluster again gets a new node id, but may still have its old files.
    """
    receipts = (stored.record for stored in view.receipts_of_secret(SecretId(key.secret_id)))
    return any(
        receipt.version == key.version and receipt.since < node.created_at for receipt in receipts
    )


def last_seen_s(view: View, node: NodeRecord, now_s: float) -> float:
    """Estimate from the store when a node was last connected. The real time may be later."""
    status = view.node_statuses.get_intact(node.id)
    seen_s = node.created_at if status is None else status.record.since
    # A node that left during an outage of the managers is recorded as down only afterwards.
    for outage in reversed(with_current_outage(view.cluster[CLUSTER_ID].record, now_s).outages):
        if outage.started_at < seen_s <= outage.ended_at + MARGIN_S:
            seen_s = outage.started_at
    return seen_s
