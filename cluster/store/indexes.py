"""Indexes that the view keeps beside its tables, so that no answer needs a search. Pure.

- `ReceiptTable`: receipts, wherever they are stored, each in a record of its own or with those of
  other nodes in a `DeliveryRecord`. Readers see a `ReceiptRecord` for each version on a node.
  Writers replace that, and `Steps` turns the changed receipts of one `DeliveryRecord` into one
  change of it.
- `RolloutHolds`: tasks that open rollouts hold back, with the version or spec that each keeps until
  its release. A task that is not a target, because it was placed later, gets the change once the
  canaries have passed, and the previous version or spec until then. An object has at most one open
  rollout. Source: docs/how-to/grow.md#roll-out-safely.
- `ProjectUse`: how much carries each project's label. A write to a project is compared with its
  limits, so that must not cost more with more secrets.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple, cast

import msgspec

from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, TaskId, VersionNumber
from strongroom.cluster.store.records.deliveries import (
    DeliveryRecord,
    EarlierSpec,
    ReceiptRecord,
    RolloutRecord,
    RolloutState,
    RolloutTarget,
)
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import ProjectRecord
from strongroom.cluster.store.records.secrets import ConfigRecord, SecretRecord
from strongroom.cluster.store.records.services import (
    MountedVersion,
    ServiceRecord,
    TaskRecord,
    TaskStatusRecord,
    task_id,
)
from strongroom.cluster.store.rollout_journal import changed_places
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.tables import Stored, Table

HOLDING = frozenset({RolloutState.RUNNING, RolloutState.PAUSED})


class StoredReceipt(Stored[ReceiptRecord], frozen=True, gc=False):
    """A receipt in a `DeliveryRecord`.

    `mod_revision` is of the last change of the receipt itself: reports of other nodes change the
    record too, and must not make this receipt newer. After a restart it is the record's.
    """

    delivery: str = ""
    """Id of the record."""
    place: int = 0
    """Index in its `states`."""


class ReceiptChange(NamedTuple):
    """A receipt before and after; None: there is none."""

    id: str
    before: ReceiptRecord | None
    after: ReceiptRecord | None


class ReceiptTable(Table[ReceiptRecord]):
    """All receipts by id.

    Several records may have the same receipt, because a version was issued again, or by two
    managers at once. The one that tells most is shown: one that is not dropped, else the latest.
    An acked one goes first: the node's former manager may write its copy after the only ack.
    """

    def __init__(self) -> None:
        super().__init__(ReceiptRecord)
        self._several: dict[str, dict[str, Stored[ReceiptRecord]]] = {}
        """By receipt and `_source`; only for receipts that several records have."""

    def move(
        self, before: Stored[Record] | None, after: Stored[Record] | None
    ) -> Iterator[ReceiptChange]:
        """Apply the change of a stored record, and yield the changes of its receipts."""
        old, new = before and before.record, after and after.record
        if (
            after is not None
            and isinstance(old, DeliveryRecord)
            and isinstance(new, DeliveryRecord)
            and (old.versions, old.nodes) == (new.versions, new.nodes)
        ):
            for place, state in enumerate(new.states):
                if state != old.states[place]:
                    yield self._set(_receipt(after, new, place))
            return
        present = {stored.record.id: stored for stored in _receipts(after)}
        for stored in _receipts(before):
            if stored.record.id not in present:
                yield self._set(stored, removed=True)
        for stored in present.values():
            yield self._set(stored)

    def open_copies(self, shown: Stored[ReceiptRecord]) -> Iterator[Stored[ReceiptRecord]]:
        """Yield a receipt, and the same in other records if it is not dropped there.

        A node answers once, so its answer is for all of them: else one would wait for ever.
        """
        yield shown
        for other in self._several.get(shown.record.id, {}).values():
            if other.record.dropped_at is None and _source(other) != _source(shown):
                yield other

    def _set(self, stored: Stored[ReceiptRecord], *, removed: bool = False) -> ReceiptChange:
        receipt_id, source = stored.record.id, _source(stored)
        # Removed first: else the table keeps the former record's id as its key, a second copy.
        before = self.rows.pop(receipt_id, None)
        several = self._several.pop(receipt_id, None)
        if several is None:
            several = {} if before is None else {_source(before): before}
        if removed:
            several.pop(source, None)
        else:
            several[source] = stored
        if len(several) > 1:
            self._several[receipt_id] = several
        after = max(several.values(), key=_telling) if several else None
        if after is not None:
            self.rows[receipt_id] = after
        return ReceiptChange(
            receipt_id,
            None if before is None else before.record,
            None if after is None else after.record,
        )


class Steps:
    """The steps of a write, with one for all changed receipts that are in the same record."""

    def __init__(self, deliveries: Table[DeliveryRecord]) -> None:
        self._deliveries = deliveries
        self._steps: list[Step] = []
        self._receipts: dict[str, dict[int, ReceiptRecord]] = {}

    def __len__(self) -> int:
        return len(self._steps) + len(self._receipts)

    def add(self, *steps: Step) -> None:
        """Add steps."""
        for step in steps:
            match step:
                case Replace(StoredReceipt() as stored, ReceiptRecord() as receipt):
                    self._receipts.setdefault(stored.delivery, {})[stored.place] = receipt
                case _:
                    self._steps.append(step)

    def __iter__(self) -> Iterator[Step]:
        yield from self._steps
        for delivery_id, changed in self._receipts.items():
            stored = self._deliveries.get(delivery_id)
            if stored is not None:
                yield Replace(stored, stored.record.with_receipts(changed))


def mounted_versions(receipts: Iterable[Stored[ReceiptRecord]]) -> tuple[MountedVersion, ...]:
    """Return what a task has mounted by its receipts; empty unless one is in a `DeliveryRecord`.

    A `DeliveryRecord` tells that for many tasks, whose statuses then need no write.
    """
    held = [one for one in receipts if one.record.acked_at is not None]
    if not any(isinstance(one, StoredReceipt) for one in held):
        return ()
    return tuple(
        MountedVersion(one.record.secret_id, one.record.version, one.record.acked_at or 0.0)
        for one in sorted(held, key=lambda one: (one.record.secret_id, one.record.version))
    )


def with_mounted(status: TaskStatusRecord, mounted: tuple[MountedVersion, ...]) -> TaskStatusRecord:
    """Return a status with other mounted versions; results with other versions end."""
    at = max(status.at, *(one.since for one in mounted))
    after = msgspec.structs.replace(status, mounted=mounted, at=at)
    if _keys(status) == _keys(after):
        return after
    return without_results(after)


def without_results(status: TaskStatusRecord) -> TaskStatusRecord:
    """Return a status without the results of health checks and of `on-change`."""
    return msgspec.structs.replace(
        status, healthy=None, health_detail="", health_at=0.0, on_change_error=""
    )


def _keys(status: TaskStatusRecord) -> set[tuple[str, int]]:
    return {(one.secret_id, one.version) for one in status.mounted}


def _receipts(stored: Stored[Record] | None) -> Iterator[Stored[ReceiptRecord]]:
    match stored:
        case Stored(record=DeliveryRecord() as delivery):
            for place in range(len(delivery.states)):
                yield _receipt(stored, delivery, place)
        case Stored(record=ReceiptRecord()):
            yield cast("Stored[ReceiptRecord]", stored)
        case _:
            return


def _receipt(stored: Stored[Record], delivery: DeliveryRecord, place: int) -> StoredReceipt:
    return StoredReceipt(
        delivery.receipt(place),
        stored.generation,
        stored.mod_revision,
        stored.epoch,
        delivery.id,
        place,
    )


def _source(stored: Stored[ReceiptRecord]) -> str:
    return stored.delivery if isinstance(stored, StoredReceipt) else ""


def _telling(stored: Stored[ReceiptRecord]) -> tuple[bool, bool, float, str]:
    receipt = stored.record
    is_open = receipt.dropped_at is None
    return is_open, is_open and receipt.acked_at is not None, receipt.issued_at, _source(stored)


def is_holding(rollout: RolloutRecord) -> bool:
    """Return whether a rollout may hold tasks back."""
    return rollout.finished_at is None and rollout.policy is not None and rollout.state in HOLDING


def includes_new_tasks(rollout: RolloutRecord) -> bool:
    """Return whether tasks placed since its start get the change at once."""
    return rollout.canary_passed and rollout.state is RolloutState.RUNNING


def earlier_number_of(rollout: RolloutRecord, target: RolloutTarget | None) -> int | None:
    """Return the version or spec number that a task is kept at; None: it gets the change."""
    good = rollout.before_version or rollout.before_spec_number
    if target is None:
        return None if includes_new_tasks(rollout) else good
    if target.released_at is not None:
        return None
    return target.before or good


@dataclass(frozen=True, slots=True)
class _Open:
    """An open rollout that holds tasks back, with its targets by task."""

    rollout: RolloutRecord
    targets: dict[TaskId, RolloutTarget]

    def earlier_number(self, task: TaskId) -> int | None:
        return earlier_number_of(self.rollout, self.targets.get(task))


class RolloutHolds:
    """The rollouts that hold tasks back, by the secret or service they change."""

    def __init__(self, rollouts: Iterable[RolloutRecord] = ()) -> None:
        self._of_secret: dict[SecretId, _Open] = {}
        self._of_service: dict[ServiceId, _Open] = {}
        self._holding = defaultdict[SecretId, set[ServiceId]](set)
        """Services with an earlier spec that refers to a secret; every line of a list needs
        them."""
        for rollout in rollouts:
            self.put(rollout)

    def put(self, rollout: RolloutRecord) -> None:
        """Add or update a rollout."""
        if not is_holding(rollout):
            self.drop(rollout)
            return
        known = (
            self._of_secret.get(rollout.secret_id)
            if rollout.secret_id is not None
            else self._of_service.get(ServiceId(rollout.service_id or ""))
        )
        targets = {} if known is None else known.targets
        old, new = _different(None if known is None else known.rollout, rollout)
        for target in old:
            targets.pop(task_id(target.service_id, target.node_id), None)
        targets.update({task_id(t.service_id, t.node_id): t for t in new})
        entry = _Open(rollout, targets)
        if rollout.secret_id is not None:
            self._of_secret[rollout.secret_id] = entry
        elif rollout.service_id is not None:
            self._forget(rollout.service_id)
            self._of_service[rollout.service_id] = entry
            for secret_id in _referred(rollout):
                self._holding[secret_id].add(rollout.service_id)

    def drop(self, rollout: RolloutRecord) -> None:
        """Remove a rollout, but not one that replaced it."""
        if rollout.secret_id is not None:
            known = self._of_secret.get(rollout.secret_id)
            if known is not None and known.rollout.id == rollout.id:
                del self._of_secret[rollout.secret_id]
        elif rollout.service_id is not None:
            known = self._of_service.get(rollout.service_id)
            if known is not None and known.rollout.id == rollout.id:
                self._forget(rollout.service_id)

    def _forget(self, service_id: ServiceId) -> None:
        known = self._of_service.pop(service_id, None)
        for secret_id in _referred(known.rollout) if known is not None else ():
            self._holding[secret_id].discard(service_id)
            if not self._holding[secret_id]:
                del self._holding[secret_id]

    def version(self, task: TaskRecord, secret_id: SecretId) -> VersionNumber | None:
        """Return the version of a secret that a task is kept at; None: the primary."""
        entry = self._of_secret.get(secret_id)
        number = entry.earlier_number(TaskId(task.id)) if entry is not None else None
        return VersionNumber(number) if number is not None else None

    def spec(self, task: TaskRecord) -> EarlierSpec | None:
        """Return the spec that a task is kept at; None: the service's current spec."""
        entry = self._of_service.get(task.service_id)
        number = entry.earlier_number(TaskId(task.id)) if entry is not None else None
        if entry is None or number is None:
            return None
        return next(
            (earlier for earlier in entry.rollout.held_specs if earlier.number == number), None
        )

    def earlier_specs(self) -> Iterator[tuple[ServiceId, EarlierSpec]]:
        """Yield every earlier spec of the open rollouts."""
        for service_id, entry in self._of_service.items():
            for earlier in entry.rollout.held_specs:
                yield service_id, earlier

    def earlier_uids(self) -> dict[str, frozenset[int]]:
        """Return the uids of earlier specs, which tasks may still run with, by service id."""
        uids: dict[str, frozenset[int]] = {}
        for service_id, earlier in self.earlier_specs():
            uids[service_id] = uids.get(service_id, frozenset()) | {earlier.spec.uid}
        return uids

    def services_holding(self, secret_id: SecretId) -> frozenset[ServiceId]:
        """Return the services with an earlier spec that refers to a secret."""
        return frozenset(self._holding.get(secret_id, ()))


def _referred(rollout: RolloutRecord) -> set[SecretId]:
    """Return the secrets and configs that a rollout's earlier specs refer to."""
    return {one.secret_id for earlier in rollout.held_specs for one in earlier.spec.references}


def nodes_moved(
    before: RolloutRecord | None, after: RolloutRecord | None
) -> tuple[frozenset[NodeId], bool]:
    """Return the nodes whose tasks a change of a rollout releases or holds back, and whether it
    affects tasks that are not among its targets."""
    before = before if before is not None and is_holding(before) else None
    after = after if after is not None and is_holding(after) else None
    old, new = _different(before, after)
    then, now = _earlier_numbers(before, old), _earlier_numbers(after, new)
    moved = {task[1] for task in then.keys() | now.keys() if then.get(task) != now.get(task)}
    return frozenset(moved), _default(before) != _default(after)


def _different(
    before: RolloutRecord | None, after: RolloutRecord | None
) -> tuple[Sequence[RolloutTarget], Sequence[RolloutTarget]]:
    """Return the targets of two states of a rollout, without those that a step left as they are."""
    old, new = () if before is None else before.targets, () if after is None else after.targets
    if before is None or after is None or before.steps >= after.steps or before.id != after.id:
        return old, new
    places = changed_places(old, new)
    return [old[at] for at in places if at < len(old)], [new[at] for at in places]


def _earlier_numbers(
    rollout: RolloutRecord | None, targets: Iterable[RolloutTarget]
) -> dict[tuple[ServiceId, NodeId], int]:
    """Return the numbers that some targets of a rollout are kept at."""
    return {
        (target.service_id, target.node_id): number
        for target in targets
        if rollout is not None and (number := earlier_number_of(rollout, target)) is not None
    }


def _default(rollout: RolloutRecord | None) -> int | None:
    if rollout is None or not is_holding(rollout):
        return None
    return earlier_number_of(rollout, None)


class Use(NamedTuple):
    """What a record, or a project, takes."""

    secrets: int = 0
    """Secrets and configs."""
    bytes: int = 0
    """Of all their stored versions."""
    services: int = 0

    def plus(self, other: "Use", sign: int = 1) -> "Use":
        """Return the sum, or with `sign` -1 the difference."""
        return Use(*(one + sign * two for one, two in zip(self, other, strict=True)))


NOTHING: Final = Use()
_NO_LABELS: Final[Mapping[str, str]] = {}


def use_of(record: Record | None) -> tuple[Mapping[str, str], Use]:
    """Return a record's labels and what it takes of a project with one of them."""
    match record:
        case SecretRecord() | ConfigRecord():
            stored = sum(one.size for one in record.versions if not one.destroyed)
            return record.labels, Use(secrets=1, bytes=stored)
        case ServiceRecord():
            return record.spec.labels, Use(services=1)
        case _:
            return _NO_LABELS, NOTHING


class ProjectUse:
    """The use of each project, by label."""

    def __init__(self) -> None:
        self._used: dict[tuple[str, str], Use] = {}
        self._ids: dict[tuple[str, str], str] = {}

    def follow(self, project: ProjectRecord, records: Iterable[Record]) -> None:
        """Count a project, if it is new; `records`: all that may carry its label."""
        label = label_of(project.label)
        if label not in self._used:
            self._used[label], self._ids[label] = NOTHING, project.id
            for record in records:
                self._add(record, 1, only=label)

    def forget(self, project: ProjectRecord) -> None:
        """Count a removed project no longer."""
        label = label_of(project.label)
        if self._ids.get(label) == project.id:
            del self._used[label], self._ids[label]

    def move(self, before: Record | None, after: Record | None) -> None:
        """Update the counts after a change of one record; None: it does not exist."""
        if self._used:
            self._add(before, -1)
            self._add(after, 1)

    def of(self, project: ProjectRecord) -> Use:
        """Return how much carries a project's label."""
        return self._used.get(label_of(project.label), NOTHING)

    def project_with(self, label: tuple[str, str]) -> str | None:
        """Return the id of the project with a label."""
        return self._ids.get(label)

    def _add(self, record: Record | None, sign: int, only: tuple[str, str] | None = None) -> None:
        labels, use = use_of(record)
        for label in labels.items():
            if label in self._used and only in {None, label}:
                self._used[label] = self._used[label].plus(use, sign)


def label_of(text: str) -> tuple[str, str]:
    """Return key and value of a label as records have it; neither contains `=`."""
    key, _, value = text.partition("=")
    return key, value
