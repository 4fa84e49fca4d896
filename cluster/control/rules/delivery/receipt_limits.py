"""Chooses the receipts of a response whose caller has limited its size. Pure.

Receipts grow with a cluster's age, beyond what a client reads. A response that fits is complete.
One that does not has the receipts that its reader needs, even beyond the limit, and of the others
first those of files that are still held, then the newest.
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
"""Room for the fields that say how much a response leaves out."""


def json_size(content: object) -> int:
    """Return the bytes that something takes in a response."""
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
    """Return the rows of the receipts with the ids `needed`, and of others while they fit.

    `room`: the bytes that the rows may add to an empty list. Unless all fit, `reserve` of these
    and `COUNTS_BYTES` stay free.
    """
    ranked = sorted(receipts, key=lambda one: one.issued_at, reverse=True)
    ranked.sort(key=lambda one: 0 if one.id in needed else 1 if one.dropped_at is None else 2)
    rows: list[Receipt] = []
    kept = 0
    for receipt in ranked:
        (row,) = receipts_response(view, (receipt,), principal)
        room -= json_size(row) + bool(rows)  # with its comma
        if receipt.id in needed or room >= reserve + COUNTS_BYTES:
            kept += 1
        elif room < 0:
            del rows[kept:]
            break
        rows.append(row)
    return sorted(rows, key=row_order)


def newest_of_each(
    receipts: Iterable[ReceiptRecord], key: Callable[[ReceiptRecord], Hashable]
) -> set[str]:
    """Return the id of one receipt for each key: one that is held, or else the newest."""
    ordered = sorted(receipts, key=lambda one: (one.dropped_at is None, one.issued_at))
    return set({key(one): one.id for one in ordered}.values())


def needed_of_node(
    view: View,
    receipts: Sequence[ReceiptRecord],
    reused: Collection[tuple[SecretId, VersionNumber]],
) -> set[str]:
    """Return the ids of the receipts that decide what to do after a node's eviction.

    These are one for each secret or config that exists and for each version that may work, those
    that only the node reported, and the last one that it dropped, which shows its wipe.
    """
    existing, working = set[SecretId](), set(reused)
    for secret_id in {one.secret_id for one in receipts}:
        if view.secrets.is_damaged(secret_id) or view.configs.is_damaged(secret_id):
            existing.add(secret_id)
        elif (stored := view.source(secret_id)) is not None:
            existing.add(secret_id)
            numbers = live_numbers(stored.record)
            if isinstance(stored.record, SecretRecord):
                numbers.update(owed.version for owed in stored.record.revocations)
            working.update((secret_id, number) for number in numbers)
    of_existing = (one for one in receipts if one.secret_id in existing)
    of_working = (one for one in receipts if (one.secret_id, one.version) in working)
    last_dropped = nlargest(1, receipts, key=lambda one: one.dropped_at or 0.0)
    return {
        *newest_of_each(of_existing, lambda one: one.secret_id),
        *newest_of_each(of_working, lambda one: (one.secret_id, one.version)),
        *(one.id for one in receipts if one.service_id == REPORTED),
        *(one.id for one in last_dropped),
    }
