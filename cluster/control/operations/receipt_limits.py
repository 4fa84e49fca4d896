"""Chooses which receipts to include in a response of limited size, and builds their rows.

A long-running cluster can have more receipts than fit in a response. They are chosen in this order:

1. Essential receipts, even if they exceed the limit.
2. Receipts for files that a node still holds.
3. All other receipts, newest first.

That can take seconds, so these functions yield to the event loop. A report must not mix two states
of the store: after a rotation, it would call the old version unused, and lack the receipt of the
new one. So it takes its receipts and calls `freeze_view` before it first yields.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Hashable, Iterable, Sequence
from heapq import nlargest
from operator import attrgetter, itemgetter
from typing import Any, Final, cast

import msgspec

from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.rules.delivery.receipts import describe_receipt, live_numbers
from strongroom.cluster.control.rules.recovery.restored import REPORTED
from strongroom.cluster.protocol.api.exposure import Receipt
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View

COUNTS_BYTES: Final = 128
"""The bytes reserved in a shortened response for the fields that count the omitted rows."""
AT_ONCE: Final = 500
"""The number of items that `paced` lets through before it yields to the event loop."""
MANY_ROWS: Final = 10_000
"""Above this number of rows, encoding a response in one step would take too long."""


def freeze_view(view: View) -> View:
    """Return a copy of the records that a report on receipts describes."""
    return view.freeze(
        Kind.SECRET, Kind.CONFIG, Kind.NODE, Kind.NODE_STATUS, Kind.SERVICE, Kind.NAME,
        Kind.TASK_STATUS, Kind.CLUSTER,
    )  # fmt: skip


async def paced[T](items: Iterable[T]) -> AsyncIterator[T]:
    """Iterate over `items`, and let other tasks run first and in between."""
    for count, item in enumerate(items):
        if count % AT_ONCE == 0:
            await asyncio.sleep(0)
        yield item


async def sort_paced[T](items: Iterable[T], *keys: Callable[[T], Any]) -> list[T]:
    """Sort `items` by several keys, of which the first counts most. Other tasks run in between."""
    ordered = list(items)
    for key in reversed(keys):
        await asyncio.sleep(0)
        ordered.sort(key=key)
    await asyncio.sleep(0)
    return ordered


def json_size(content: object) -> int:
    """Return the size of `content` in bytes when it is encoded as JSON."""
    return len(msgspec.json.encode(content))


async def all_rows(
    view: View, receipts: Iterable[ReceiptRecord], principal: Principal | None = None
) -> list[Receipt]:
    """Convert `receipts` to sorted API rows. `view` comes from `freeze_view`."""
    return await _sort_rows(
        [describe_receipt(view, receipt, principal) async for receipt in paced(receipts)]
    )


async def encode_if_many(*lists: list[Receipt]) -> None:
    """Replace a large response's rows with their JSON, which its encoder then only copies."""
    if sum(map(len, lists)) > MANY_ROWS:
        for rows in lists:
            async for place, row in paced(enumerate(rows)):
                rows[place] = cast("Receipt", msgspec.Raw(msgspec.json.encode(row)))


async def _sort_rows(rows: Iterable[Receipt]) -> list[Receipt]:
    return await sort_paced(
        rows,
        itemgetter("secret"),
        lambda row: -row["version"],
        itemgetter("node"),
        itemgetter("service"),
    )


async def fitting_rows(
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
    ranked = await sort_paced(
        receipts,
        lambda receipt: 0 if receipt.id in needed else 1 if receipt.dropped_at is None else 2,
        lambda receipt: -receipt.issued_at,
    )
    rows: list[Receipt] = []
    fitting_count = 0
    async for receipt in paced(ranked):
        row = describe_receipt(view, receipt, principal)
        room -= json_size(row) + bool(rows)  # with its comma
        if receipt.id in needed or room >= reserve + COUNTS_BYTES:
            fitting_count += 1
        elif room < 0:
            del rows[fitting_count:]
            break
        rows.append(row)
    return await _sort_rows(rows)


async def newest_of_each(
    receipts: Iterable[ReceiptRecord], key: Callable[[ReceiptRecord], Hashable]
) -> set[str]:
    """Group `receipts` by `key`, and return the id of the newest receipt in each group.

    If a group has receipts for files that a node still holds, only those receipts are considered.
    """
    ordered = await sort_paced(
        receipts, lambda receipt: receipt.dropped_at is None, attrgetter("issued_at")
    )
    return set({key(receipt): receipt.id async for receipt in paced(ordered)}.values())


async def needed_of_node(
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
    for secret_id in {receipt.secret_id async for receipt in paced(receipts)}:
        if view.secrets.is_damaged(secret_id) or view.configs.is_damaged(secret_id):
            existing.add(secret_id)
        elif (stored := view.source(secret_id)) is not None:
            existing.add(secret_id)
            numbers = live_numbers(stored.record)
            if isinstance(stored.record, SecretRecord):
                numbers.update(owed.version for owed in stored.record.revocations)
            working.update((secret_id, number) for number in numbers)
    of_existing = [receipt async for receipt in paced(receipts) if receipt.secret_id in existing]
    of_working = [r async for r in paced(receipts) if (r.secret_id, r.version) in working]
    last_dropped = nlargest(1, receipts, key=lambda receipt: receipt.dropped_at or 0.0)
    return {
        *await newest_of_each(of_existing, lambda receipt: receipt.secret_id),
        *await newest_of_each(of_working, lambda receipt: (receipt.secret_id, receipt.version)),
        *(receipt.id for receipt in receipts if receipt.service_id == REPORTED),
        *(receipt.id for receipt in last_dropped),
    }
