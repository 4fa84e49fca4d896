"""Finds the records of receipts that the sweep may have to change, without reading all. Pure.

The sweep marks a receipt once its version has left the secret's record, and removes it long after.
So a receipt without a mark matters only after a change of it or of its secret, and one with a mark
only when that is old.
"""

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeVar

from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records import deliveries
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.tables import Stored

HOUR_S: Final = 3_600.0

_Group = dict[str, Stored[Record]]
"""Records by id."""
K = TypeVar("K")


class ReceiptAges:
    """The stored receipts and deliveries, by the marks of their versions."""

    def __init__(self) -> None:
        self._unmarked = defaultdict[SecretId, _Group](dict)
        self._marked = defaultdict[float, _Group](dict)
        """By the start of the hour of the mark."""
        self._unchecked: dict[SecretId, None] = {}
        """The secrets whose unmarked receipts may lack their version, in order of their changes."""

    def move(self, before: Stored[Record] | None, after: Stored[Record] | None) -> None:
        """Update the groups after a change of one record; None: it does not exist."""
        if before is not None:
            for one in _versions(before.record):
                if one.orphaned_at is not None:
                    _discard(self._marked, _hour_of(one.orphaned_at), before.record.id)
                    continue
                _discard(self._unmarked, one.secret_id, before.record.id)
                if one.secret_id not in self._unmarked:
                    self._unchecked.pop(one.secret_id, None)
        if after is not None:
            for one in _versions(after.record):
                if one.orphaned_at is not None:
                    self._marked[_hour_of(one.orphaned_at)][after.record.id] = after
                    continue
                self._unmarked[one.secret_id][after.record.id] = after
                self._unchecked[one.secret_id] = None

    def note_change(self, secret_id: SecretId) -> None:
        """Note that a secret or config was written or removed."""
        if secret_id in self._unmarked:
            self._unchecked[secret_id] = None

    def to_mark(
        self, versions_of: Callable[[SecretId], frozenset[VersionNumber]]
    ) -> Iterator[Stored[Record]]:
        """Yield the records with an unmarked version that its secret lacks, some more than once.

        Consume or drop the iterator before any record changes.
        """
        for secret_id in tuple(self._unchecked):
            known, is_complete = versions_of(secret_id), True
            for stored in self._unmarked[secret_id].values():
                if any(
                    one.secret_id == secret_id
                    and one.orphaned_at is None
                    and one.version not in known
                    for one in _versions(stored.record)
                ):
                    is_complete = False
                    yield stored
            if is_complete:
                del self._unchecked[secret_id]

    def marked_until(self, at: float) -> Iterator[Stored[Record]]:
        """Yield the records with a mark until the end of the hour of `at`, as `to_mark` does."""
        for hour, group in self._marked.items():
            if hour <= at:
                yield from group.values()


def _versions(record: Record) -> Sequence[deliveries.DeliveredVersion | deliveries.ReceiptRecord]:
    if isinstance(record, deliveries.DeliveryRecord):
        return record.versions
    return (record,) if isinstance(record, deliveries.ReceiptRecord) else ()


def _hour_of(at: float) -> float:
    return at // HOUR_S * HOUR_S


def _discard(groups: defaultdict[K, _Group], key: K, record_id: str) -> None:
    groups[key].pop(record_id, None)
    if not groups[key]:
        del groups[key]
