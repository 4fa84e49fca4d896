"""The view's tables, which map ids to records and refuse to return damaged records.

A record is *damaged* if it fails the checks of `ingest`, for example because it does not decrypt.
Its unreadable content might be a revocation. So it is unsafe to use its earlier content, and unsafe
to skip it. Instead the record is *poisoned*: every read that it might affect fails. If the secret
"a" is damaged:

    view.secrets["a"], .get("a")      raise IntegrityError
    view.secrets["b"], .get("b")      work as usual
    .values(), .by_name(), len()      raise IntegrityError, because "a" might belong to the result
    .intact()                         leaves "a" out, for the few callers for which that is safe

A record stays marked as damaged until the manager restarts. `Poisonable` stores these marks, and
`Table` checks them. `SealedValues` is the table of secret values. `NameOrders` sorts records by
name for listings.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import groupby
from typing import Final

import msgspec

from strongroom.cluster.protocol.errors import IntegrityError, InvariantViolation
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NameRecord, NodeRecord
from strongroom.cluster.store.records.secrets import ConfigRecord, SecretRecord, value_id
from strongroom.cluster.store.records.services import ServiceRecord


class NameOrder:
    """A list of record ids, sorted by the records' names.

    Names need not be unique: a new node may have the same name as an evicted node.
    """

    def __init__(self, records: Iterable[Record]) -> None:
        ordered = sorted(records, key=name_of)
        self._names = [name_of(record) for record in ordered]
        self._ids = [record.id for record in ordered]

    def move(self, before: Record | None, after: Record | None) -> None:
        """Update the sorted ids for a record that changed from `before` to `after`.

        `before` is None for a new record, and `after` is None for a removed record.
        """
        if before is not None and after is not None and name_of(before) == name_of(after):
            return
        if before is not None:
            at = self._ids.index(before.id, bisect_left(self._names, name_of(before)))
            del self._names[at], self._ids[at]
        if after is not None:
            at = bisect_right(self._names, name_of(after))
            self._names.insert(at, name_of(after))
            self._ids.insert(at, after.id)

    def ids(self, after: str, prefix: str) -> Iterator[tuple[str, str]]:
        """Yield (name, id) for each record whose name starts with `prefix`, in name order.

        Names up to and including `after` are skipped. Consume the iterator before any record
        changes.
        """
        names = self._names
        first = max(bisect_right(names, after), bisect_left(names, prefix))
        for at in range(first, len(names)):
            if not names[at].startswith(prefix):
                return
            yield names[at], self._ids[at]


class NameOrders:
    """Keeps a table's records sorted by name, so that a listing need not scan the whole table.

    Some operators may see only the records with certain labels. Such a set of labels is a *scope*,
    for example `{"team": "a"}`. A record is in a scope if it has all of the scope's labels, so the
    empty scope contains every record.

    Each scope has its own sorted index. The index is built on first use, and then updated with
    every change.
    """

    def __init__(self) -> None:
        self._orders: dict[frozenset[tuple[str, str]], NameOrder] = {}
        self._by_label = defaultdict[tuple[str, str] | None, list[frozenset[tuple[str, str]]]](list)
        """Maps a label to scopes that require it, to find the indexes for a changed record.

        Each scope is listed under only one of its labels, because any matching record has that
        label. The empty scope is listed under None.
        """

    def of(self, scope: Mapping[str, str], records: Callable[[], Iterable[Record]]) -> NameOrder:
        """Return the name index of the records that have all labels in `scope`.

        If the index does not exist yet, it is built from `records()`, which must return all
        records.
        """
        key = frozenset(scope.items())
        order = self._orders.get(key)
        if order is None:
            order = NameOrder(record for record in records() if _is_in_scope(record, key))
            self._orders[key] = order
            self._by_label[min(key, default=None)].append(key)
        return order

    def move(self, before: Record | None, after: Record | None) -> None:
        """Update all name indexes for a record that changed from `before` to `after`.

        `before` is None for a new record, and `after` is None for a removed record.
        """
        if not self._orders:
            return
        for label in {None, *_labels_of(before).items(), *_labels_of(after).items()}:
            for scope in self._by_label.get(label, ()):
                was = before if before is not None and _is_in_scope(before, scope) else None
                now = after if after is not None and _is_in_scope(after, scope) else None
                self._orders[scope].move(was, now)


def _is_in_scope(record: Record, scope: frozenset[tuple[str, str]]) -> bool:
    labels = _labels_of(record) if scope else {}
    return all(labels.get(key) == value for key, value in scope)


def _labels_of(record: Record | None) -> Mapping[str, str]:
    match record:
        case SecretRecord() | ConfigRecord() | NodeRecord():
            return record.labels
        case ServiceRecord():
            return record.spec.labels
        case _:
            return {}


def name_of(record: Record) -> str:
    """Return the name that a record is sorted by."""
    if isinstance(record, SecretRecord | ConfigRecord | NodeRecord | ServiceRecord | NameRecord):
        return record.name
    raise InvariantViolation(f"records of kind '{record.kind}' are not listed by name")


EVERYTHING: Final[Sequence[Mapping[str, str]]] = ({},)
"""A label filter that matches all records; the default for `scopes` in `Table.by_name`."""


class Stored[R: Record](msgspec.Struct, frozen=True, gc=False):
    """A record with the revision at which it was last written.

    Pass this object to a step such as `Replace`, so that the write fails if the record has changed
    since that revision.
    """

    record: R
    generation: int
    """The record's write counter, which is sealed with it to detect replays (see `history`)."""
    mod_revision: int
    """The engine's revision at the record's last write."""
    epoch: int = 0
    """The number of the encryption key that sealed the record (see `key_epochs`)."""


class SealedValue(Record, frozen=True, kw_only=True):
    """Stands in for a secret value that has not been decrypted. It has only the value's id.

    That is enough for a write that removes the value, or requires it to be unchanged.
    """

    kind = Kind.SECRET_VALUE


class Poisonable:
    """Base class for tables whose records can be *poisoned*: marked as damaged.

    Reading a poisoned record raises IntegrityError.
    """

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self._fault: str | None = None
        """A description of the first damage found in this table; None if there is no damage."""
        self._damaged: set[bytes] | None = set()
        """The engine keys of the damaged records; None if any record may be damaged."""
        self._engine_key: Callable[[str], bytes] = str.encode
        """The function that converts a record id to its engine key, for lookups in `_damaged`.

        `poison_record` sets it. The initial value is never called.
        """

    def poison(self, what: str) -> None:
        """Mark all records as damaged; `what` is the reason, for error messages."""
        self._fault = self._fault or what
        self._damaged = None

    def poison_record(self, what: str, key: bytes, engine_key: Callable[[str], bytes]) -> None:
        """Mark the record stored under the engine key `key` as damaged.

        `what` describes the damage, for error messages.

        The mark cannot use the record's id, which may be unreadable. So later lookups call the
        function `engine_key` to convert their id, and compare the result with `key`.
        """
        self._fault = self._fault or what
        self._engine_key = engine_key
        if self._damaged is not None:
            self._damaged.add(key)

    @property
    def has_damage(self) -> bool:
        """Whether any record is damaged."""
        return self._fault is not None

    @property
    def is_wholly_damaged(self) -> bool:
        """Whether all records of this table are marked as damaged."""
        return self._damaged is None

    def is_damaged(self, record_id: str) -> bool:
        """Return whether `record_id` is marked as damaged, even if the table has no such record."""
        return self._fault is not None and (
            self._damaged is None or self._engine_key(record_id) in self._damaged
        )

    def check(self) -> None:
        """Raise IntegrityError if any record is damaged."""
        if self._fault is not None:
            raise IntegrityError(
                f"records of kind '{self.kind}' failed their integrity check ({self._fault}); "
                "see docs/how-to/audit.md#integrity"
            )

    def check_record(self, record_id: str) -> None:
        """Raise IntegrityError if the record with this id is damaged."""
        if self._fault is not None and self.is_damaged(record_id):
            self.check()


class Table[R: Record](Poisonable):
    """All records of one kind, accessed like a dict that maps ids to records.

    A read raises IntegrityError if a damaged record could affect its result.
    """

    def __init__(self, record_type: type[R]) -> None:
        super().__init__(record_type.kind)
        self.rows: dict[str, Stored[R]] = {}
        """The records by id. Direct access skips the damage check; only the view may write."""
        self.orders = NameOrders()
        """The records sorted by name; `View.put` and `View.drop` keep this current."""
        self.changes = 0
        """Counts the changes of `rows`, so that a cache can tell whether it is outdated."""

    def get(self, record_id: str) -> Stored[R] | None:
        """Return the record with `record_id`, or None. Raises IntegrityError if it is damaged."""
        if self._fault is not None:
            self.check_record(record_id)
        return self.rows.get(record_id)

    def __getitem__(self, record_id: str) -> Stored[R]:
        """Return the record with `record_id`. Raises KeyError if there is none.

        Raises IntegrityError if `View.report_fault` has marked it as damaged, even though `rows`
        may still have its earlier content.
        """
        self.check_record(record_id)
        return self.rows[record_id]

    def get_intact(self, record_id: str) -> Stored[R] | None:
        """Return the record with `record_id`, or None if it is missing or damaged.

        Use this method only where it is safe to ignore a damaged record (see `intact`).
        """
        return None if self.is_damaged(record_id) else self.rows.get(record_id)

    def intact(self, record_ids: frozenset[str] | None = None) -> tuple[Stored[R], ...]:
        """Return the undamaged records, limited to `record_ids` if that is given.

        Damaged records are skipped silently. Do not use this method where a missing record could
        give someone access, or cause something to be removed.
        """
        if record_ids is None and self._fault is None:
            return tuple(self.rows.values())
        wanted = self.rows if record_ids is None else sorted(record_ids)
        return tuple(
            self.rows[record_id]
            for record_id in wanted
            if record_id in self.rows and not self.is_damaged(record_id)
        )

    def values(self) -> tuple[Stored[R], ...]:
        """Return all current records."""
        self.check()
        return tuple(self.rows.values())

    def by_name(
        self,
        after: str = "",
        prefix: str = "",
        scopes: Sequence[Mapping[str, str]] = EVERYTHING,
    ) -> Iterator[Stored[R]]:
        """Return records sorted by name. The table's records must have names.

        Only names that sort after `after` and start with `prefix` are included.

        A record must have all labels of at least one scope in `scopes`. For example, `[{"team":
        "a"}, {"team": "b"}]` selects the records of both teams. The results for the scopes are
        merged by name, so use several scopes only if names are unique.

        Do not use the iterator after any record has changed.
        """
        self.check()

        def records() -> Iterator[Record]:
            return (stored.record for stored in self.rows.values())

        orders = [self.orders.of(scope, records).ids(after, prefix) for scope in scopes]
        if len(orders) == 1:
            return (self.rows[record_id] for _name, record_id in orders[0])
        # A record in several scopes comes once from each, one after the other.
        return (self.rows[record_id] for (_name, record_id), _same in groupby(merge(*orders)))

    def pick(self, record_ids: Collection[str]) -> tuple[Stored[R], ...]:
        """Return the existing records with the given ids, sorted by id."""
        self.check()
        if not record_ids:  # the usual case of many lookups
            return ()
        return tuple(filter(None, map(self.rows.get, sorted(record_ids))))

    def __len__(self) -> int:
        self.check()
        return len(self.rows)

    def __iter__(self) -> Iterator[str]:
        self.check()
        return iter(tuple(self.rows))

    def __contains__(self, record_id: object) -> bool:
        return isinstance(record_id, str) and self.get(record_id) is not None


class SealedRow(msgspec.Struct, frozen=True, gc=False):
    """An encrypted secret value, as the storage engine stores it.

    `generation` and `epoch` come from the ciphertext's header, and are not authenticated until the
    value is decrypted.
    """

    sealed: bytes
    generation: int
    mod_revision: int
    epoch: int

    def __repr__(self) -> str:
        return f"SealedRow(mod_revision={self.mod_revision})"


class SealedValues(Poisonable):
    """The view's table of secret values, which stay encrypted in memory.

    A value's id is inside the ciphertext, so the rows are keyed by engine key instead. The function
    `blind` converts an id to its engine key.
    """

    def __init__(self, blind: Callable[[str], bytes]) -> None:
        super().__init__(Kind.SECRET_VALUE)
        self._blind = blind
        self.rows: dict[bytes, SealedRow] = {}

    def get(self, record_id: str) -> Stored[SealedValue] | None:
        """Return a placeholder for a secret value, or None if the value is not stored.

        The placeholder can be used in a `Remove` or `Require` step without decrypting the value.
        """
        row = self.row(record_id)
        if row is None:
            return None
        return Stored(SealedValue(id=record_id), row.generation, row.mod_revision, row.epoch)

    def row(self, record_id: str) -> SealedRow | None:
        """Return the encrypted value with `record_id` (see `value_id`), or None."""
        self.check_record(record_id)
        return self.rows.get(self._blind(record_id))

    def is_version_damaged(self, secret_id: str, number: VersionNumber) -> bool:
        """Return whether the value of a version is damaged."""
        return self.is_damaged(value_id(SecretId(secret_id), number))

    def version(self, secret_id: SecretId, number: VersionNumber) -> Stored[SealedValue] | None:
        """Return a placeholder for a secret version's value, or None if the value is not stored."""
        return self.get(value_id(secret_id, number))

    def __len__(self) -> int:
        self.check()
        return len(self.rows)
