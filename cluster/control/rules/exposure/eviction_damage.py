"""Builds the parts of an eviction's report that concern damaged records. Pure.

A secret whose record is damaged cannot be marked as exposed or rotated. Its row in the report is
built from the evicted node's receipts instead. The other secrets are still rotated.
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from strongroom.cluster.control.rules.delivery.receipts import held_versions
from strongroom.cluster.control.rules.exposure.eviction_report import MUST_ROTATE
from strongroom.cluster.control.rules.exposure.lost_exposure import exposed_by_receipt
from strongroom.cluster.control.rules.recovery.restored import REPORTED
from strongroom.cluster.protocol.api.exposure import SecretOutcome
from strongroom.cluster.protocol.ids import NodeId, SecretId, VersionNumber
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.view import View

_NEEDED_BY_EVICTIONS: Final = (
    Kind.SECRET, Kind.SECRET_VALUE, Kind.EXPOSED_VALUE, Kind.ROTATION, Kind.ROLLOUT, Kind.SERVICE,
    Kind.TASK, Kind.ROLLOUT_STEP,
)  # fmt: skip
"""The record types that an eviction depends on.

Damage to such a record may hide an exposed value, or prevent the rotation of its secret.
"""


def damaged_kinds(view: View) -> list[str]:
    """Return the kinds of damaged records that may make an eviction's report incomplete."""
    return sorted({str(fault.kind) for fault in view.faults if fault.kind in _NEEDED_BY_EVICTIONS})


def intact_held_versions(
    view: View, receipts: Iterable[ReceiptRecord]
) -> dict[SecretId, frozenset[VersionNumber]]:
    """Map each secret's id to the versions that an evicted node may know.

    `receipts` holds the receipts of that node. Secrets whose records are damaged are skipped.
    """
    held = defaultdict[SecretId, set[VersionNumber]](set)
    for receipt in receipts:
        held[receipt.secret_id].add(receipt.version)
        if receipt.service_id == REPORTED:
            held[receipt.secret_id] |= exposed_by_receipt(view, receipt)
    return {
        secret_id: frozenset(numbers)
        for secret_id, numbers in held.items()
        if not view.secrets.is_damaged(secret_id)
    }


def with_damaged_secrets(
    view: View, node_id: NodeId, outcomes: Iterable[SecretOutcome]
) -> list[SecretOutcome]:
    """Add a row to an eviction report for each of the node's secrets with a damaged record.

    `outcomes` holds the existing rows. The new rows tell the operator to revoke the value by hand.
    Returns all rows, sorted by secret name.
    """
    names = {
        receipt.record.secret_id: receipt.record.secret_name
        for receipt in (view.receipts_of_node(node_id) if view.secrets.has_damage else ())
        if not receipt.record.config and view.secrets.is_damaged(receipt.record.secret_id)
    }
    held = held_versions(view, node_id) if names else {}
    damaged: list[SecretOutcome] = [
        {
            "secret": name,
            "versions": sorted(held[secret_id]),
            "outcome": MUST_ROTATE,
            "detail": "its record is damaged; revoke the value where it is accepted",
            "is_primary": True,
        }
        for secret_id, name in names.items()
    ]
    return sorted([*outcomes, *damaged], key=lambda row: row["secret"])
