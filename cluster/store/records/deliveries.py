"""Records of deliveries: receipts, which say what a node was sent, and rollouts."""

import sys
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import StrEnum
from typing import Final

import msgspec

from strongroom.cluster.protocol.ids import (
    ManagerId,
    NodeId,
    RolloutId,
    SecretId,
    ServiceId,
    VersionNumber,
)
from strongroom.cluster.protocol.task_states import Failure, Stop
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.services import ServiceSpec, UpdatePolicy

_REPEATED: Final = (
    "secret_id",
    "node_id",
    "service_id",
    "issued_by",
    "secret_name",
    "node_name",
    "service_name",
)
"""The `ReceiptRecord` fields whose strings are interned, because many receipts share them."""


def _intern(struct: msgspec.Struct, fields: Iterable[str]) -> None:
    """Intern the strings in `fields` of `struct`, so that equal strings share memory.

    There is a receipt for each node and version, so duplicate strings would take a third of a
    manager's memory.
    """
    for name in fields:
        msgspec.structs.force_setattr(struct, name, sys.intern(getattr(struct, name)))


class ReceiptRecord(Record, frozen=True, kw_only=True, gc=False):
    """The durable record that a node may have received a version for a service.

    The receipt is stored before a manager sends the value, and updated when the agent acknowledges
    the delivery. The id comes from `receipt_id()`.
    """

    kind = Kind.RECEIPT
    secret_id: SecretId
    version: VersionNumber
    node_id: NodeId
    service_id: ServiceId
    issued_at: float
    issued_by: ManagerId
    acked_at: float | None = None
    """When the agent last reported that it had written the version's file."""
    dropped_at: float | None = None
    """When the agent reported that it has removed the version."""
    error: str = ""
    """The agent's last error, for `service ps`."""
    first_issued_at: float | None = None
    """When the version was first sent, if the node removed it and later got it again.

    None for a first delivery.
    """
    secret_name: str = ""
    node_name: str = ""
    service_name: str = ""
    """The service's name, copied so that it can still be shown after the service is removed."""
    orphaned_at: float | None = None
    """When the periodic cleanup found that the receipt's secret or version no longer exists.

    The receipt is deleted some time later.
    """
    config: bool = False
    """Whether the receipt is for a config, not a secret."""

    def __post_init__(self) -> None:
        """Intern repeated strings. This inlines `_intern`, because it runs very often."""
        for name in _REPEATED:
            msgspec.structs.force_setattr(self, name, sys.intern(getattr(self, name)))

    @property
    def since(self) -> float:
        """The earliest time at which the node may have received the version."""
        return self.issued_at if self.first_issued_at is None else self.first_issued_at


def receipt_id(
    secret_id: SecretId, version: VersionNumber, node_id: NodeId, service_id: ServiceId
) -> str:
    """Return the id of a receipt."""
    return f"{secret_id}/{version}/{node_id}/{service_id}"


RECEIPTS_TOGETHER: Final = 64
"""The maximum number of receipts in one `DeliveryRecord`.

The number is limited because a change to any receipt rewrites the whole record.
"""


class DeliveredVersion(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A version of a secret or config whose receipts are in a `DeliveryRecord`."""

    secret_id: SecretId
    version: VersionNumber
    name: str
    config: bool = False
    orphaned_at: float | None = None

    def __post_init__(self) -> None:
        """Intern the secret's id and name to save memory."""
        _intern(self, ("secret_id", "name"))


class DeliveredNode(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A node whose receipts are in a `DeliveryRecord`."""

    id: NodeId
    name: str

    def __post_init__(self) -> None:
        """Intern the node's id and name to save memory."""
        msgspec.structs.force_setattr(self, "id", sys.intern(self.id))
        msgspec.structs.force_setattr(self, "name", sys.intern(self.name))


class DeliveryState(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The state of one version's delivery to one node. See `ReceiptRecord` for the fields."""

    acked_at: float | None = None
    dropped_at: float | None = None
    error: str = ""
    first_issued_at: float | None = None


class DeliveryRecord(Record, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A group of receipts, stored together to save records.

    All its nodes got the same versions for the same service. The id is random. If a version is sent
    to a node again, the new receipt goes into a new record.
    """

    kind = Kind.DELIVERY
    service_id: ServiceId
    service_name: str
    issued_at: float
    issued_by: ManagerId
    versions: tuple[DeliveredVersion, ...]
    nodes: tuple[DeliveredNode, ...]
    states: tuple[DeliveryState, ...]
    """One state for each pair of node and version, ordered by node and then by version."""

    def __post_init__(self) -> None:
        """Check that there is one state per node and version, and intern repeated strings."""
        if not self.versions or len(self.states) != len(self.nodes) * len(self.versions):
            raise ValueError("a delivery has one state for each version on each node")
        _intern(self, ("service_id", "service_name", "issued_by"))

    def receipt(self, place: int) -> ReceiptRecord:
        """Return the `ReceiptRecord` that corresponds to `states[place]`."""
        at, number = divmod(place, len(self.versions))
        node, of, state = self.nodes[at], self.versions[number], self.states[place]
        return ReceiptRecord(
            id=receipt_id(of.secret_id, of.version, node.id, self.service_id),
            secret_id=of.secret_id,
            version=of.version,
            node_id=node.id,
            service_id=self.service_id,
            issued_at=self.issued_at,
            issued_by=self.issued_by,
            acked_at=state.acked_at,
            dropped_at=state.dropped_at,
            error=state.error,
            first_issued_at=state.first_issued_at,
            secret_name=of.name,
            node_name=node.name,
            service_name=self.service_name,
            orphaned_at=of.orphaned_at,
            config=of.config,
        )

    def with_receipts(self, changed: Mapping[int, ReceiptRecord]) -> DeliveryRecord:
        """Return a copy of this record in which some receipts are replaced.

        `changed` maps a position in `states` to the new receipt for that position.
        """
        states = list(self.states)
        for place, receipt in changed.items():
            states[place] = _state(receipt)
        return msgspec.structs.replace(self, states=tuple(states))

    def with_versions(self, retained: Mapping[int, DeliveredVersion]) -> DeliveryRecord | None:
        """Return a copy of this record with only the `retained` versions and their receipts.

        The keys of `retained` are indexes into `versions`. Its values replace those entries.
        Returns None if `retained` is empty.
        """
        if not retained:
            return None
        count = len(self.versions)
        states = (state for at, state in enumerate(self.states) if at % count in retained)
        return msgspec.structs.replace(self, versions=(*retained.values(),), states=(*states,))


def delivery_records(
    issued: Iterable[tuple[ReceiptRecord, ...]], ids: Callable[[], str]
) -> Iterator[DeliveryRecord]:
    """Pack new receipts into `DeliveryRecord`s, so that fewer records need to be stored.

    `issued` has one tuple of receipts per task. `ids` generates an id for each record. Tasks can
    share a record if they belong to the same service and got the same versions in the same order.
    """
    alike: dict[tuple[ServiceId, tuple[DeliveredVersion, ...]], list[tuple[ReceiptRecord, ...]]]
    alike = {}
    for receipts in issued:
        versions = tuple(
            DeliveredVersion(
                receipt.secret_id, receipt.version, receipt.secret_name, receipt.config
            )
            for receipt in receipts
        )
        alike.setdefault((receipts[0].service_id, versions), []).append(receipts)
    for (service_id, versions), tasks in alike.items():
        most = max(RECEIPTS_TOGETHER // len(versions), 1)
        for start in range(0, len(tasks), most):
            part = tasks[start : start + most]
            first = part[0][0]
            yield DeliveryRecord(
                id=ids(),
                service_id=service_id,
                service_name=first.service_name,
                issued_at=first.issued_at,
                issued_by=first.issued_by,
                versions=versions,
                nodes=tuple(
                    DeliveredNode(of_task[0].node_id, of_task[0].node_name) for of_task in part
                ),
                states=tuple(_state(receipt) for of_task in part for receipt in of_task),
            )


def _state(receipt: ReceiptRecord) -> DeliveryState:
    return DeliveryState(
        receipt.acked_at, receipt.dropped_at, receipt.error, receipt.first_issued_at
    )


class RolloutKind(StrEnum):
    """What a rollout delivers: a secret version or a service update."""

    ROTATE = "rotate"
    SERVICE = "service"


class RolloutState(StrEnum):
    """The states of a rollout."""

    RUNNING = "running"
    PAUSED = "paused"
    """No further task gets the change until an operator resumes or rolls back the rollout."""
    FINISHED = "finished"
    FAILED = "failed"
    """The rollout has ended incomplete, and `reason` says what was not done."""
    ROLLING_BACK = "rolling_back"
    ROLLED_BACK = "rolled_back"
    SUPERSEDED = "superseded"


class TargetState(StrEnum):
    """The states of a task in a rollout."""

    PENDING = "pending"
    """The task still has the previous version or spec."""
    RELEASED = "released"
    """The task may now get the change, but has not yet confirmed that the change works."""
    DONE = "done"
    FAILED = "failed"
    UNREACHABLE = "unreachable"
    """The task's node was down when the rollout reached it."""
    BACK = "back"
    """The task was rolled back to the previous version or spec."""
    GONE = "gone"
    """The task was removed during the rollout, or the change no longer affects the task."""


class RolloutTarget(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """A task that a rollout must update."""

    service_id: ServiceId
    node_id: NodeId
    state: TargetState = TargetState.PENDING
    at: float = 0.0
    error: str = ""
    released_at: float | None = None
    """When the rollout allowed the task to get the change; None if it has not done so yet."""
    before: int | None = None
    """Only in old records; `conversions.rollout_targets` moves it to the fields below."""
    healthy_since: float | None = None
    """When the task became healthy after it got the change; None if it is not healthy.

    A rollout without an update policy ignores health, and reuses this field. It stores when it
    began to wait for the task's programs to pick up the new files.
    """
    held_version: VersionNumber | None = None
    """The version that the task keeps until its turn, unless that is `before_version`."""
    held_spec: int | None = None
    """The spec that the task keeps until its turn, unless that is `before_spec_number`."""
    owes_proof: bool = False
    """Whether the task has yet to be seen working with a new version; see `rollouts.proofs`."""
    failed_earlier: bool = False
    """Whether the task was failing before its secret changed, and has not worked since."""
    failure: Failure | None = None
    """The code of `error`."""
    has_crashed: bool = False
    """Whether the task has crashed with a new version, and not worked since, even if it is done."""

    @property
    def held_number(self) -> int | None:
        """`held_version` in a secret's rollout, and `held_spec` in a service's."""
        return self.held_version or self.held_spec


class NamedTask(msgspec.Struct, frozen=True, array_like=True):
    """A task in a `StopCause`, with the names and the error that it had at that time."""

    service_id: ServiceId
    service: str
    node: str
    error: str = ""
    failure: Failure | None = None


class StopCause(msgspec.Struct, frozen=True, omit_defaults=True):
    """One part of the reason why a rollout has stopped; see `rollouts.causes`."""

    code: Stop
    tasks: tuple[NamedTask, ...] = ()
    more: int = 0
    """The number of further tasks, which are not named."""
    detail: str = ""
    """An operator's name, or why a rollback is refused. Every reader of the rollout sees it."""


class EarlierSpec(msgspec.Struct, frozen=True):
    """A previous spec of a service, which tasks use until the rollout reaches them."""

    number: int
    spec: ServiceSpec


class RolloutRecord(Record, frozen=True, kw_only=True, omit_defaults=True):
    """A rollout with the state of each of its tasks. The id is a `RolloutId`.

    Until `finished_at` is set, the rollout may keep tasks on an earlier version or spec.
    """

    kind = Kind.ROLLOUT
    what: RolloutKind
    name: str
    """The name of the secret or service whose change is rolled out."""
    secret_id: SecretId | None = None
    version: VersionNumber | None = None
    service_id: ServiceId | None = None
    spec_number: int | None = None
    targets: tuple[RolloutTarget, ...]
    started_at: float
    started_by: str
    finished_at: float | None = None
    superseded_by: RolloutId | None = None
    state: RolloutState = RolloutState.RUNNING
    reason: str = ""
    """Why the rollout is paused, was rolled back, or is incomplete: the text of `causes`.

    It may name any team's service, so it is only for the log, admins and auditors.
    """
    policy: UpdatePolicy | None = None
    """The update policy. If None, all tasks get the change at once, and health is ignored."""
    before_version: VersionNumber | None = None
    """In the rollout of a new secret version, the last version that was known to work."""
    before_spec_number: int | None = None
    """The number of the service's last working spec, if this rollout updates a service.

    That spec is stored in `held_specs`.
    """
    held_specs: tuple[EarlierSpec, ...] = ()
    canary_passed: bool = False
    rested_since: float | None = None
    """When the current pause between two groups of tasks began; None if there is no pause."""
    back_spec_number: int | None = None
    """The number of the spec that a rollback created; None if there was no rollback.

    For example, rolling back from spec 5 stores the settings of spec 4 again as spec 6.
    """
    steps: int = 0
    """The number of the last `RolloutStepRecord` that has been applied to this record."""
    patience_s: float | None = None
    """How many seconds the rollout waits for a task to apply the change.

    None means that each service's own timeout applies. The field is ignored if `policy` is set,
    because a policy includes a timeout.
    """
    changes_files: bool | None = None
    """Whether an update gives the tasks other files; None if that was not recorded."""
    causes: tuple[StopCause, ...] = ()
    is_rollback: bool = False
    """Whether the rollout takes a secret back to an earlier value, whatever its number is."""

    def has_cause(self, code: Stop) -> bool:
        """Return whether `code` is among the reasons why the rollout has stopped."""
        return any(cause.code is code for cause in self.causes)


class RolloutStepRecord(Record, frozen=True, kw_only=True):
    """One step of a rollout's progress, stored to avoid rewriting a large `RolloutRecord`.

    The function `rollout_journal.step_id` computes its id.
    """

    kind = Kind.ROLLOUT_STEP
    rollout_id: str
    number: int
    targets: tuple[tuple[int, RolloutTarget], ...]
    """The tasks that this step changed or added, as `(index, new entry)` pairs.

    The index is a position in `RolloutRecord.targets`. The pairs are sorted by it.
    """
    canary_passed: bool
    rested_since: float | None
