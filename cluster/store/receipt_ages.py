"""Indexes receipts so that their periodic cleanup need not read all of them.

A receipt records that a node was sent a version of a secret. When the secret no longer lists that
version, the cleanup marks the receipt as *orphaned* (`orphaned_at`), and much later deletes the
receipt. Scanning all receipts for this would get slower as the cluster ages.

So the index groups them in two ways:

- Unmarked receipts are grouped by secret. A group is checked only after it or its secret changes.
- Marked receipts are grouped by the hour of marking. A group is checked only when it is old.

This module does no I/O.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records import deliveries
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.tables import Stored

HOUR_S: Final = 3_600.0

_Group = dict[str, Stored[Record]]
"""A group of records that contain receipts, keyed by record id."""


class ReceiptAges:
    """Groups the records that contain receipts, so that the periodic cleanup reads few of them."""

    def __init__(self) -> None:
        self._unmarked = defaultdict[SecretId, _Group](dict)
        self._marked = defaultdict[float, _Group](dict)
        """The records with orphaned receipts, grouped by the hour in which they were marked."""
        self._unchecked: dict[SecretId, None] = {}
        """The secrets that `to_mark` still has to check. The dict serves as an ordered set."""

    def move(self, before: Stored[Record] | None, after: Stored[Record] | None) -> None:
        """Update the index for a record that changed from `before` to `after`.

        `before` is None for a new record, and `after` is None for a removed record.
        """
        if before is not None:
            for delivered in _versions(before.record):
                if delivered.orphaned_at is not None:
                    _discard(self._marked, _hour_of(delivered.orphaned_at), before.record.id)
                    continue
                _discard(self._unmarked, delivered.secret_id, before.record.id)
                if delivered.secret_id not in self._unmarked:
                    self._unchecked.pop(delivered.secret_id, None)
        if after is not None:
            for delivered in _versions(after.record):
                if delivered.orphaned_at is not None:
                    self._marked[_hour_of(delivered.orphaned_at)][after.record.id] = after
                    continue
                self._unmarked[delivered.secret_id][after.record.id] = after
                self._unchecked[delivered.secret_id] = None

    def note_change(self, secret_id: SecretId) -> None:
        """Schedule a check of the receipts of a secret or config that was written or removed."""
        if secret_id in self._unmarked:
            self._unchecked[secret_id] = None

    def to_mark(
        self, versions_of: Callable[[SecretId], frozenset[VersionNumber]]
    ) -> Iterator[Stored[Record]]:
        """Yield the records that contain a receipt which still has to be marked as orphaned.

        A receipt is orphaned when its version no longer exists. `versions_of` returns the existing
        versions of a secret.

        A record may be yielded more than once. Do not use the iterator after any record has
        changed.
        """
        for secret_id in tuple(self._unchecked):
            known, is_complete = versions_of(secret_id), True
            for stored in self._unmarked[secret_id].values():
                if any(
                    delivered.secret_id == secret_id
                    and delivered.orphaned_at is None
                    and delivered.version not in known
                    for delivered in _versions(stored.record)
                ):
                    is_complete = False
                    yield stored
            # Otherwise the secret stays on the list, in case the caller's write does not happen.
            if is_complete:
                del self._unchecked[secret_id]

    def marked_until(self, at: float) -> Iterator[Stored[Record]]:
        """Yield the records that contain a receipt whose `orphaned_at` is `at` or earlier.

        The index works in whole hours, so it can also yield receipts marked up to an hour later. A
        record may be yielded more than once. Do not use the iterator after any record has changed.
        """
        for hour, group in self._marked.items():
            if hour <= at:
                yield from group.values()


def _versions(record: Record) -> Sequence[deliveries.DeliveredVersion | deliveries.ReceiptRecord]:
    if isinstance(record, deliveries.DeliveryRecord):
        return record.versions
    return (record,) if isinstance(record, deliveries.ReceiptRecord) else ()


def _hour_of(at: float) -> float:
    return at // HOUR_S * HOUR_S


def _discard[K](groups: defaultdict[K, _Group], key: K, record_id: str) -> None:
    groups[key].pop(record_id, None)
    if not groups[key]:
        del groups[key]
