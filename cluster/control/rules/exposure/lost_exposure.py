"""Reconstructs the receipts that were lost in a restore or quorum recovery. Pure.

A restored store has no receipts for deliveries after the backup. But each node reports which
versions it has, and the missing receipts can be built from that report. When a node is evicted, its
report is discarded, so the eviction stores these receipts.

A false report can only add exposed versions. It cannot hide a recorded delivery.
"""

from collections.abc import Callable, Iterable, Iterator

from strongroom.cluster.control.rules.exposure.eviction_report import MUST_ROTATE
from strongroom.cluster.control.rules.recovery.restored import REPORTED, is_new_version
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.protocol.api.exposure import SecretOutcome
from strongroom.cluster.protocol.ids import ManagerId, NodeId, SecretId, VersionNumber
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
from strongroom.cluster.store.records.members import LostVersion
from strongroom.cluster.store.view import View

type ListReported = Callable[[str], Iterable[LostVersion]]
"""A function that takes a node's id, and returns the lost versions that the node has reported.

Only reports to this manager are included.
"""


def unstored_receipts(view: View, node_id: NodeId, reported: ListReported) -> list[ReceiptRecord]:
    """Build a receipt for each of a node's lost versions that has no receipt yet.

    The lost versions come from two sources: the node's stored status, and the function `reported`.
    That function returns what the node has told this manager.
    """
    node, status = view.nodes.get_intact(node_id), view.node_statuses.get_intact(node_id)
    if node is None:
        return []
    # A version is marked as dropped before the node has acknowledged its replacement. The time is
    # not recorded; the time of the node's status is used instead.
    dropped_at = status.record.since if status and not view.receipts_waiting(node_id) else None
    receipts = {}
    for lost in (*(status.record.lost if status else ()), *reported(node_id)):
        key = SecretId(lost.secret_id), VersionNumber(lost.version)
        source = view.secrets.get_intact(lost.secret_id) or view.configs.get_intact(lost.secret_id)
        receipts[key] = ReceiptRecord(
            id=receipt_id(*key, node_id, REPORTED),
            secret_id=key[0],
            version=key[1],
            node_id=node_id,
            service_id=REPORTED,
            issued_at=node.record.created_at,  # the earliest possible time
            issued_by=status.record.manager_id if status else ManagerId(""),
            acked_at=float(view.cluster[CLUSTER_ID].record.incarnation_counter),
            dropped_at=dropped_at if lost.is_dropped else None,
            secret_name=source.record.name if source else lost.name or lost.secret_id,
            node_name=node.record.name,
            service_name="(reported after a restore)",
            config=lost.secret_id in view.configs.rows if source else lost.config,
        )
    return [receipt for receipt in receipts.values() if view.receipts.get(receipt.id) is None]


def exposed_by_receipt(view: View, receipt: ReceiptRecord) -> set[VersionNumber]:
    """Return the versions to mark as exposed when the node named in `receipt` is evicted.

    Usually this is just the receipt's version. But suppose that the node had version 5, and a
    restore took the secret back to version 4. Version 5 probably still works, but the store has no
    record to mark. So version 4 is returned too, to make sure that the secret gets rotated.
    """
    stored = view.secrets.get_intact(receipt.secret_id) if receipt.service_id == REPORTED else None
    if stored is None or versions.find(stored.record, receipt.version) is not None:
        return {receipt.version}
    return {receipt.version} | {
        version.number
        for version in stored.record.versions
        if not is_new_version(view, version)
        and (version is stored.record.primary or version.exposed_at is not None)
    }


def absent_outcomes(view: View, receipts: Iterable[ReceiptRecord]) -> Iterator[SecretOutcome]:
    """Yield an eviction report row for each secret that the node had but the store has lost.

    The cluster cannot rotate such a secret.
    """
    absent: dict[SecretId, list[ReceiptRecord]] = {}
    for receipt in receipts:
        if receipt.service_id == REPORTED and not receipt.config:
            absent.setdefault(receipt.secret_id, []).append(receipt)
    for secret_id, same in absent.items():
        if secret_id not in view.secrets.rows and not view.secrets.is_damaged(secret_id):
            yield {
                # A secret of the store may have the same name.
                "secret": f"{same[0].secret_name} (lost)",
                "versions": sorted(receipt.version for receipt in same),
                "outcome": MUST_ROTATE,
                "detail": "it is not in this store; revoke the value where it is accepted, and "
                "rotate any secret that you stored it in",
                "is_primary": True,
            }
