"""The view's tables: the records of one kind by id, and what a read does if one is damaged.

A record is *damaged* if it fails the checks of `ingest`, for example because it does not decrypt.
The table may still have its earlier content. But the unreadable change may be a revocation, so
using that content, or leaving the record out, would be as dangerous as believing a forged one.
Therefore the record *poisons* every read that it might affect. If the secret "a" is damaged:

    view.secrets["a"], .get("a")      raise IntegrityError
    view.secrets["b"], .get("b")      work as usual
    .values(), .by_name(), len()      raise IntegrityError, because "a" might belong to the result
    .intact()                         leaves "a" out, for the few callers for which that is safe

Nothing removes the mark while the manager runs. `Poisonable` keeps the marks, and `Table` checks
them. `SealedValues` is the table of the secrets' values, and `NameOrders` sorts records for lists.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from heapq import merge
from itertools import groupby
from typing import Final, Generic, TypeVar

import msgspec

from strongroom.cluster.protocol.errors import IntegrityError, InvariantViolation
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NameRecord, NodeRecord
from strongroom.cluster.store.records.secrets import ConfigRecord, SecretRecord, value_id
from strongroom.cluster.store.records.services import ServiceRecord


class NameOrder:
    """Ids of records, sorted by name. Two may share a name: an evicted node and a new one."""

    def __init__(self, records: Iterable[Record]) -> None:
        ordered = sorted(records, key=name_of)
        self._names = [name_of(record) for record in ordered]
        self._ids = [record.id for record in ordered]

    def move(self, before: Record | None, after: Record | None) -> None:
        """Update the order after a change of one record; None: it does not exist."""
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
        """Yield name and id of the records whose name comes after `after` and starts with `prefix`.

        Consume the iterator before any record changes.
        """
        names = self._names
        first = max(bisect_right(names, after), bisect_left(names, prefix))
        for at in range(first, len(names)):
            if not names[at].startswith(prefix):
                return
            yield names[at], self._ids[at]


class NameOrders:
    """The records of one kind sorted by name: all of them, and those of each requested scope.

    A *scope* is a set of labels, and contains the records that have them all. An operator who sees
    only some teams' records has a scope for each team, so their lists do not scan all records. An
    order is created for the first list and updated with every change, so a page of a long list
    costs no more than its length.
    """

    def __init__(self) -> None:
        self._orders: dict[frozenset[tuple[str, str]], NameOrder] = {}
        self._by_label = defaultdict[tuple[str, str] | None, list[frozenset[tuple[str, str]]]](list)
        """The scopes, each indexed by one of its labels, to find those that a change affects.

        The scope of all records is under None.
        """

    def of(self, scope: Mapping[str, str], records: Callable[[], Iterable[Record]]) -> NameOrder:
        """Return the order of a scope. If it is new, `records` is called to get all records."""
        key = frozenset(scope.items())
        order = self._orders.get(key)
        if order is None:
            order = NameOrder(record for record in records() if _is_in_scope(record, key))
            self._orders[key] = order
            self._by_label[min(key, default=None)].append(key)
        return order

    def move(self, before: Record | None, after: Record | None) -> None:
        """Update the orders, like `NameOrder.move`."""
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
"""The scopes of operators who see all objects."""

R = TypeVar("R", bound=Record)
R_co = TypeVar("R_co", bound=Record, covariant=True)


class Stored(msgspec.Struct, Generic[R_co], frozen=True, gc=False):
    """A record with the revision at which it was last written.

    A write that depends on the record passes this object, and fails if the record has changed
    since.
    """

    record: R_co
    generation: int
    """Rises with each write of the record, and is sealed with it; see `history`."""
    mod_revision: int
    """The engine's revision at the record's last write."""
    epoch: int = 0
    """The number of the key that it is sealed with; see `key_epochs`."""


class SealedValue(Record, frozen=True, kw_only=True):
    """A placeholder for a secret's value in a `Stored`, with only the id of the sealed value."""

    kind = Kind.SECRET_VALUE


class Poisonable:
    """A collection that remembers which of its records are damaged, and refuses to read them."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self._fault: str | None = None
        """The first damage that was found, in words; None while there is none."""
        self._damaged: set[bytes] | None = set()
        """The engine keys of the damaged records; None if any record may be damaged."""
        self._engine_key: Callable[[str], bytes] = str.encode
        """Returns the engine key of an id. This one is a placeholder until the first damage."""

    def poison(self, what: str) -> None:
        """Mark all records as damaged; `what` is the reason, for error messages."""
        self._fault = self._fault or what
        self._damaged = None

    def poison_record(self, what: str, key: bytes, engine_key: Callable[[str], bytes]) -> None:
        """Mark the record under the engine key `key` as damaged; `what` is the reason.

        The mark is on the key, because the id of a record that does not decrypt is unknown. A
        lookup computes the key of the wanted id with `engine_key`, and compares.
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
        """Whether no record can be trusted."""
        return self._damaged is None

    def is_damaged(self, record_id: str) -> bool:
        """Return whether the record with this id, or its absence, cannot be trusted."""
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


class Table(Poisonable, Generic[R]):
    """The records of one kind, by id; iterates over ids. Every access may raise IntegrityError."""

    def __init__(self, record_type: type[R]) -> None:
        super().__init__(record_type.kind)
        self.rows: dict[str, Stored[R]] = {}
        """The records, without the check for damage. Only the view changes them."""
        self.orders = NameOrders()
        """The records sorted by name; `View.put` and `View.drop` keep this current."""
        self.changes = 0
        """Counts the changes of `rows`, so that a cache can tell whether it is outdated."""

    def get(self, record_id: str) -> Stored[R] | None:
        """Return the record with an id, or None. Raises IntegrityError if it is damaged."""
        if self._fault is not None:
            self.check_record(record_id)
        return self.rows.get(record_id)

    def __getitem__(self, record_id: str) -> Stored[R]:
        """Return the record with an id. Raises KeyError if there is none.

        Raises IntegrityError if `View.report_fault` has marked it as damaged, even though `rows`
        may still have its earlier content.
        """
        self.check_record(record_id)
        return self.rows[record_id]

    def get_intact(self, record_id: str) -> Stored[R] | None:
        """Return the record with an id, or None if it is missing or damaged. See `intact`."""
        return None if self.is_damaged(record_id) else self.rows.get(record_id)

    def intact(self, record_ids: frozenset[str] | None = None) -> tuple[Stored[R], ...]:
        """Return the records that are not damaged: all of them, or those with the given ids.

        Use it only where an omitted record means less work, and never grants a right or causes a
        removal.
        """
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
        """Return the records whose name comes after `after` and starts with `prefix`, sorted.

        A record must have all labels of at least one of the `scopes`. Only for kinds with names,
        and with several scopes only for kinds whose names are unique. Consume the iterator before
        any record changes.
        """
        self.check()

        def records() -> Iterator[Record]:
            return (stored.record for stored in self.rows.values())

        orders = [self.orders.of(scope, records).ids(after, prefix) for scope in scopes]
        if len(orders) == 1:
            return (self.rows[record_id] for _name, record_id in orders[0])
        # A record in several scopes comes once from each, one after the other.
        return (self.rows[record_id] for (_name, record_id), _same in groupby(merge(*orders)))

    def pick(self, record_ids: frozenset[str]) -> tuple[Stored[R], ...]:
        """Return the existing records with the given ids, sorted by id."""
        self.check()
        if not record_ids:  # the usual case of many lookups
            return ()
        return tuple(
            self.rows[record_id] for record_id in sorted(record_ids) if record_id in self.rows
        )

    def __len__(self) -> int:
        self.check()
        return len(self.rows)

    def __iter__(self) -> Iterator[str]:
        self.check()
        return iter(tuple(self.rows))

    def __contains__(self, record_id: object) -> bool:
        return isinstance(record_id, str) and self.get(record_id) is not None


class SealedRow(msgspec.Struct, frozen=True, gc=False):
    """A secret's value as the engine stores it, encrypted.

    `generation` and `epoch` are from its header, and are not authenticated until it is opened.
    """

    sealed: bytes
    generation: int
    mod_revision: int
    epoch: int

    def __repr__(self) -> str:
        return f"SealedRow(mod_revision={self.mod_revision})"


class SealedValues(Poisonable):
    """The values of secrets, still encrypted.

    A value's id is inside the ciphertext, so the rows are stored by engine key, which `blind`
    computes from an id.
    """

    def __init__(self, blind: Callable[[str], bytes]) -> None:
        super().__init__(Kind.SECRET_VALUE)
        self._blind = blind
        self.rows: dict[bytes, SealedRow] = {}

    def get(self, record_id: str) -> Stored[SealedValue] | None:
        """Return a value's placeholder for a `Remove` or `Require` step; None if it is absent."""
        row = self.row(record_id)
        if row is None:
            return None
        return Stored(SealedValue(id=record_id), row.generation, row.mod_revision, row.epoch)

    def row(self, record_id: str) -> SealedRow | None:
        """Return the sealed value with an id (see `value_id`)."""
        self.check_record(record_id)
        return self.rows.get(self._blind(record_id))

    def is_version_damaged(self, secret_id: str, number: VersionNumber) -> bool:
        """Return whether the value of a version is damaged."""
        return self.is_damaged(value_id(SecretId(secret_id), number))

    def version(self, secret_id: SecretId, number: VersionNumber) -> Stored[SealedValue] | None:
        """Return the value of a version, like `get`."""
        return self.get(value_id(secret_id, number))

    def __len__(self) -> int:
        self.check()
        return len(self.rows)
