"""Chooses which receipts to include in a response of limited size. Pure.

A long-running cluster can have more receipts than fit in a response. They are chosen in this order:

1. Essential receipts, even if they exceed the limit.
2. Receipts for files that a node still holds.
3. All other receipts, newest first.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from heapq import nlargest
from typing import Final

import msgspec

from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.rules.delivery.receipts import (
    live_numbers,
    receipts_response,
    row_order,
)
from strongroom.cluster.control.rules.recovery.restored import REPORTED
from strongroom.cluster.protocol.api.exposure import Receipt
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View

COUNTS_BYTES: Final = 128
"""The bytes reserved in a shortened response for the fields that count the omitted rows."""


def json_size(content: object) -> int:
    """Return the size of `content` in bytes when it is encoded as JSON."""
    return len(msgspec.json.encode(content))


def fitting_rows(
    view: View,
    receipts: Sequence[ReceiptRecord],
    room: int,
    *,
    reserve: int = 0,
    needed: Collection[str] = (),
    principal: Principal | None = None,
) -> list[Receipt]:
    """Convert `receipts` to API rows, and return as many rows as fit in `room` bytes of JSON.

    Receipts whose ids are in `needed` are included even if they do not fit.

    If rows are omitted, space is left free for the response to say so. `reserve` is the number of
    extra bytes to leave free in that case.

    If `principal` is not allowed to see a service, the service's name is left blank.
    """
    ranked = sorted(receipts, key=lambda receipt: receipt.issued_at, reverse=True)
    ranked.sort(
        key=lambda receipt: 0 if receipt.id in needed else 1 if receipt.dropped_at is None else 2
    )
    rows: list[Receipt] = []
    fitting_count = 0
    for receipt in ranked:
        (row,) = receipts_response(view, (receipt,), principal)
        room -= json_size(row) + bool(rows)  # with its comma
        if receipt.id in needed or room >= reserve + COUNTS_BYTES:
            fitting_count += 1
        elif room < 0:
            del rows[fitting_count:]
            break
        rows.append(row)
    return sorted(rows, key=row_order)


def newest_of_each(
    receipts: Iterable[ReceiptRecord], key: Callable[[ReceiptRecord], Hashable]
) -> set[str]:
    """Group `receipts` by `key`, and return the id of the newest receipt in each group.

    If a group has receipts for files that a node still holds, only those receipts are considered.
    """
    ordered = sorted(receipts, key=lambda receipt: (receipt.dropped_at is None, receipt.issued_at))
    return set({key(receipt): receipt.id for receipt in ordered}.values())


def needed_of_node(
    view: View,
    receipts: Sequence[ReceiptRecord],
    reused: Collection[tuple[SecretId, VersionNumber]],
) -> set[str]:
    """Return the ids of the essential receipts of one node, which a report must never omit.

    An operator who evicts the node needs:

    - one receipt for each secret or config that still exists;
    - one receipt for each version whose value may still work;
    - every receipt that is based on the node's own report after a restore;
    - the receipt of the last file that the node deleted, to see when it wiped its files.

    `reused` lists old versions whose values are in use again, and so still work.
    """
    existing, working = set[SecretId](), set(reused)
    for secret_id in {receipt.secret_id for receipt in receipts}:
        if view.secrets.is_damaged(secret_id) or view.configs.is_damaged(secret_id):
            existing.add(secret_id)
        elif (stored := view.source(secret_id)) is not None:
            existing.add(secret_id)
            numbers = live_numbers(stored.record)
            if isinstance(stored.record, SecretRecord):
                numbers.update(owed.version for owed in stored.record.revocations)
            working.update((secret_id, number) for number in numbers)
    of_existing = (receipt for receipt in receipts if receipt.secret_id in existing)
    of_working = (
        receipt for receipt in receipts if (receipt.secret_id, receipt.version) in working
    )
    last_dropped = nlargest(1, receipts, key=lambda receipt: receipt.dropped_at or 0.0)
    return {
        *newest_of_each(of_existing, lambda receipt: receipt.secret_id),
        *newest_of_each(of_working, lambda receipt: (receipt.secret_id, receipt.version)),
        *(receipt.id for receipt in receipts if receipt.service_id == REPORTED),
        *(receipt.id for receipt in last_dropped),
    }
