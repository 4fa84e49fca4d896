"""Creates rollouts, finds the tasks that they affect, and collects the records they are decided
from. Pure.

The rollout of a secret's version affects the tasks that follow the primary, the rollout of a spec
the tasks of its service. Tasks that placement adds during the rollout are included. `progress`
decides the next step. `store.indexes` knows which version or spec a task keeps until its turn.

A rollout that replaces an unfinished one starts from what the tasks have now. Its rollback restores
the last version or spec that was rolled out successfully, never one of the unfinished rollout.
Source: docs/how-to/grow.md#how-a-rollout-proceeds.
"""

from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

import msgspec

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.recovery.restored import is_awaited, is_inherited
from strongroom.cluster.control.rules.rotations.revocations import with_primary_replaced
from strongroom.cluster.control.rules.rotations.rotation import affected_tasks
from strongroom.cluster.control.rules.secrets import versions
from strongroom.cluster.control.rules.secrets.ownership import Ownership, owner_decides
from strongroom.cluster.control.rules.secrets.version_uptake import find_paused_by_program
from strongroom.cluster.control.rules.services.specs import checked_update
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.protocol.ids import RolloutId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.seal.keyring import FORMAT_3, FORMAT_5
from strongroom.cluster.store.indexes import RolloutHolds, is_holding
from strongroom.cluster.store.records import deliveries
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import NodeRecord, NodeState, NodeStatusRecord
from strongroom.cluster.store.records.secrets import SecretRecord, VersionedRecord
from strongroom.cluster.store.records.services import (
    FailureAction,
    SecretReference,
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    TaskStatusRecord,
    UpdatePolicy,
)
from strongroom.cluster.store.steps import Create, Replace, Step
from strongroom.cluster.store.view import Stored, View

V = TypeVar("V")
# The policy of a rollout. A new secret version affects every service that follows the secret, so
# the strictest of their policies applies to all, unless the operator overrides it for this change
# (docs/how-to/grow.md#roll-out-safely), or the owner decides (`ownership`).

_STRICTNESS: Final = (FailureAction.CONTINUE, FailureAction.PAUSE, FailureAction.ROLLBACK)


class LiveRecords(Mapping[str, V]):
    """A mapping that looks up records in the view on access.

    A view can have a hundred thousand secrets, of which a decision reads three. Valid until the
    next await, as all reads of a view. `find`: returns the value of an id, or None; `ids`: yields
    the possible ids.
    """

    def __init__(self, find: Callable[[str], V | None], ids: Callable[[], Iterator[str]]) -> None:
        self._find = find
        self._ids = ids

    def __getitem__(self, key: str) -> V:
        found = self._find(key)
        if found is None:
            raise KeyError(key)
        return found

    def __iter__(self) -> Iterator[str]:
        return (key for key in self._ids() if key in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)


R = TypeVar("R", bound=Record)

KEPT_ROLLOUTS: Final = 20
"""The most finished rollouts kept."""
NO_ROLLOUT: Final = (
    "there is no such rollout; finished ones are kept for a while only; `strongroom rollout ls` "
    "lists their ids"
)


@dataclass(frozen=True, slots=True)
class Facts:
    """The records from which a rollout's state is computed."""

    service: Mapping[str, ServiceRecord]
    secret: Mapping[str, VersionedRecord]
    """Secrets and configs, by id."""
    running: Mapping[str, TaskRecord]
    status: Mapping[str, TaskStatusRecord]
    settled: Container[str]
    """Services for which placement is complete."""
    ready: Container[str] = frozenset()
    """Nodes with a session."""
    names: Mapping[str, str] = field(default_factory=dict)
    """Node id -> name."""
    holds: RolloutHolds = field(default_factory=RolloutHolds)
    near: Callable[[deliveries.RolloutRecord], Iterable[TaskRecord]] | None = None
    """Returns the running tasks that a rollout may affect; None: all running tasks."""
    is_awaited: Callable[[str], bool] = lambda _node_id: False
    """Returns whether a node has yet to return after a restore or recovery."""
    returned_at: Callable[[deliveries.RolloutTarget], float] = lambda _target: 0.0
    """Returns when the node of a target that an earlier incarnation released returned, else 0."""
    ownership: Ownership | None = None
    """None: every service is the owner's."""

    def followers(self, rollout: deliveries.RolloutRecord) -> frozenset[ServiceId]:
        """Return the services of a rollout that have no say in it."""
        if self.ownership is None:
            return frozenset()
        return self.ownership.followers(rollout, (one.service_id for one in rollout.targets))

    def candidate_tasks(self, rollout: deliveries.RolloutRecord) -> Iterable[TaskRecord]:
        """Return every running task that a rollout affects, and perhaps others."""
        return self.running.values() if self.near is None else self.near(rollout)

    def spec_of(self, task: TaskRecord) -> ServiceSpec | None:
        """Return a task's current spec: its service's, or the one that a rollout keeps for it."""
        earlier = self.holds.spec(task)
        if earlier is not None:
            return earlier.spec
        service = self.service.get(task.service_id)
        return service.spec if service is not None else None


def facts_of(view: View, settled: Container[str] = frozenset()) -> Facts:
    """Return the facts from the view; `settled`: from placement, see `Facts`."""
    return Facts(
        service=LiveRecords(lambda i: _record(view.services.get(i)), view.services.__iter__),
        secret=LiveRecords(
            lambda i: _record(view.source(SecretId(i))),
            lambda: iter((*view.secrets, *view.configs)),
        ),
        running=LiveRecords(lambda i: _running(view.tasks.get(i)), view.tasks.__iter__),
        status=LiveRecords(
            lambda i: _record(view.task_statuses.get(i)), view.task_statuses.__iter__
        ),
        settled=settled,
        ready=LiveRecords(lambda i: _ready(view.node_statuses.get(i)), view.node_statuses.__iter__),
        names=LiveRecords(lambda i: _name(view.nodes.get(i)), view.nodes.__iter__),
        holds=view.holds,
        near=partial(_near, view),
        is_awaited=partial(is_awaited, view),
        returned_at=partial(_find_return_time, view),
        ownership=Ownership(view),
    )


def _find_return_time(view: View, target: deliveries.RolloutTarget) -> float:
    if target.released_at is None or not is_inherited(view, target.released_at):
        return 0.0
    status = _ready(view.node_statuses.get(target.node_id))
    return 0.0 if status is None else status.since


def _record(stored: Stored[R] | None) -> R | None:
    return stored.record if stored is not None else None


def _running(stored: Stored[TaskRecord] | None) -> TaskRecord | None:
    task = _record(stored)
    return task if task is not None and task.state is TaskState.RUNNING else None


def _ready(stored: Stored[NodeStatusRecord] | None) -> NodeStatusRecord | None:
    status = _record(stored)
    return status if status is not None and status.state is NodeState.READY else None


def _name(stored: Stored[NodeRecord] | None) -> str | None:
    return stored.record.name if stored is not None else None


def _near(view: View, rollout: deliveries.RolloutRecord) -> list[TaskRecord]:
    services = {rollout.service_id} if rollout.service_id is not None else set()
    if rollout.secret_id is not None:
        referring = view.services_referring_to(rollout.secret_id)
        services |= {ServiceId(stored.record.id) for stored in referring}
    tasks = (stored.record for one in services for stored in view.tasks_of_service(one))
    return [task for task in tasks if task.state is TaskState.RUNNING]


def affects(rollout: deliveries.RolloutRecord, task: TaskRecord, facts: Facts) -> bool:
    """Return whether a rollout affects a running task."""
    if rollout.what is deliveries.RolloutKind.SERVICE:
        return task.service_id == rollout.service_id and task.service_id in facts.service
    spec = facts.spec_of(task)
    return (
        spec is not None
        and rollout.secret_id is not None
        and versions.follows_primary(rollout.secret_id, spec)
    )


def supersede(view: View, by: deliveries.RolloutRecord) -> list[Replace]:
    """Return the steps that end the unfinished rollouts that `by` replaces."""
    return [
        Replace(
            stored,
            msgspec.structs.replace(
                stored.record,
                state=deliveries.RolloutState.SUPERSEDED,
                finished_at=by.started_at,
                superseded_by=RolloutId(by.id),
            ),
        )
        for stored in view.open_rollouts()
        if _same_object(stored.record, by)
    ]


def outdated(
    rollouts: Iterable[Stored[deliveries.RolloutRecord]],
) -> list[Stored[deliveries.RolloutRecord]]:
    """Return the finished rollouts except the `KEPT_ROLLOUTS` that ended last.

    The end counts, not the start: a client that waits for a long rollout must still find it after
    its end, even if many others began and ended in the meantime.
    """
    ended = [(at, s.record.id, s) for s in rollouts if (at := s.record.finished_at) is not None]
    ended.sort(key=lambda one: one[:2])
    return [stored for _, _, stored in ended[:-KEPT_ROLLOUTS]]


def desired_version(
    reference: SecretReference, secret: VersionedRecord | None, earlier: VersionNumber | None = None
) -> VersionNumber | None:
    """Return the version that a task should have, or None if the secret was removed.

    `earlier`: the version that an open rollout keeps for the task.
    """
    if reference.version is not None or secret is None:
        return reference.version
    return earlier or secret.primary.number


def _same_object(one: deliveries.RolloutRecord, other: deliveries.RolloutRecord) -> bool:
    if one.id == other.id or one.what is not other.what:
        return False
    if one.what is deliveries.RolloutKind.ROTATE:
        return one.secret_id == other.secret_id
    return one.service_id == other.service_id


class PolicyChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Overrides the services' policies for one rollout; None: no override."""

    parallelism: int | None = None
    delay_s: float | None = None
    canary: int | None = None
    monitor_s: float | None = None
    patience_s: float | None = None
    on_failure: FailureAction | None = None
    at_once: bool = False
    """To all tasks at once and without health checks, as for a rollback."""


UNCHANGED: Final = PolicyChange()
AT_ONCE: Final = PolicyChange(at_once=True)


def policy_for(
    specs: Iterable[ServiceSpec], change: PolicyChange = UNCHANGED
) -> UpdatePolicy | None:
    """Return the policy of a rollout to services with these specs.

    None: to all tasks at once and without health checks. Raises InvalidRequest if `change` is out
    of range.
    """
    if change.at_once:
        return None
    known = tuple(specs)
    policy = _changed(_strictest([spec.update for spec in known]), change)
    checked = any(spec.health is not None for spec in known)
    gated = policy.canary or policy.parallelism or policy.delay_s or policy.monitor_s
    if gated or checked or policy.on_failure is not FailureAction.PAUSE:
        return policy
    return None


def _strictest(policies: list[UpdatePolicy]) -> UpdatePolicy:
    if not policies:
        return UpdatePolicy()
    limited = [policy.parallelism for policy in policies if policy.parallelism]
    return UpdatePolicy(
        parallelism=min(limited, default=0),
        delay_s=max(policy.delay_s for policy in policies),
        canary=max(policy.canary for policy in policies),
        monitor_s=max(policy.monitor_s for policy in policies),
        patience_s=max(policy.patience_s for policy in policies),
        on_failure=max((policy.on_failure for policy in policies), key=_STRICTNESS.index),
    )


def _changed(policy: UpdatePolicy, change: PolicyChange) -> UpdatePolicy:
    """Return the policy with the fields that `change` sets. Raises InvalidRequest."""
    fields = {name: getattr(change, name) for name in UpdatePolicy.__struct_fields__}
    overrides = {name: value for name, value in fields.items() if value is not None}
    return checked_update(msgspec.structs.replace(policy, **overrides))


@dataclass(frozen=True, slots=True)
class NewPrimary:
    """The steps that change a secret's primary version, and their rollout."""

    rollout: deliveries.RolloutRecord
    steps: tuple[Step, ...]


def describe_damaged_value(view: View, secret: SecretRecord, number: VersionNumber) -> str:
    """Return why a version of `secret` cannot be primary if its value is damaged, else ""."""
    exists = any(version.number == number for version in secret.versions)
    if not exists or not view.secret_values.is_version_damaged(secret.id, number):
        return ""
    return (
        f"the value of version {number} of secret {secret.name!r} is damaged; rotate to a new "
        "value, and see docs/how-to/audit.md#integrity"
    )


def new_primary(
    view: View,
    stored: Stored[SecretRecord],
    after: SecretRecord,
    rollout_id: str,
    by: str,
    change: PolicyChange = UNCHANGED,
) -> NewPrimary:
    """Return the steps that replace `stored` with `after`, which has another primary version.

    Every change of a primary uses this: rotations, rollbacks, schedules. The caller stores the
    value of a new version in the same transaction. `by`: who requested the change. Raises
    IntegrityError if the value of a version that exists already is damaged.
    """
    if reason := describe_damaged_value(view, stored.record, after.primary.number):
        raise IntegrityError(reason)
    left = stored.record.primary.number
    if _good_version(view, SecretId(after.id), left) != left and not hook_of(after):
        # Its rollout did not prove it. With a hook it is nevertheless what the third party knows.
        after = versions.passed_over(after, left)
    after = with_primary_replaced(view, stored.record, after, rollout_id)
    rollout = create_for_rotation(view, stored.record, after, rollout_id, by, change)
    steps: tuple[Step, ...] = (Replace(stored, after), Create(rollout), *supersede(view, rollout))
    return NewPrimary(rollout, steps)


_PROVEN: Final = frozenset(
    {deliveries.TargetState.DONE, deliveries.TargetState.GONE, deliveries.TargetState.UNREACHABLE}
)


def create_for_rotation(
    view: View,
    before: SecretRecord,
    after: SecretRecord,
    rollout_id: str,
    by: str,
    change: PolicyChange = UNCHANGED,
) -> deliveries.RolloutRecord:
    """Return the rollout of the primary version of `after` to every task that follows it."""
    secret_id = SecretId(after.id)
    version, left = after.primary.number, before.primary.number
    tasks = affected_tasks(view, secret_id)
    good = _good_version(view, secret_id, left)
    followers: frozenset[ServiceId] = frozenset()
    if owner_decides(after, good):
        followers = Ownership(view).foreign(after, (task.service_id for task, _ in tasks))
    policy = policy_for((spec for task, spec in tasks if task.service_id not in followers), change)
    if policy is None and not change.at_once:
        failed = find_paused_by_program(view, secret_id)
        good = (failed.before_version if failed is not None else None) or good
    now_s = after.updated_at
    targets = [
        _target(
            task,
            None if policy is not None else now_s,
            _unless(view.holds.version(task, secret_id) or left, good),
        )
        for task, _ in tasks
    ]
    return deliveries.RolloutRecord(
        id=rollout_id,
        what=deliveries.RolloutKind.ROTATE,
        name=after.name,
        secret_id=secret_id,
        version=version,
        targets=tuple(targets),
        started_at=now_s,
        started_by=by,
        state=deliveries.RolloutState.RUNNING if targets else deliveries.RolloutState.FINISHED,
        finished_at=None if targets else now_s,
        policy=policy,
        before_version=VersionNumber(good) if good != version else None,
        canary_passed=policy is None or policy.canary == 0,
        patience_s=change.patience_s if policy is None and view.format >= FORMAT_5 else None,
    )


def find_rollback_version(view: View, rollout: deliveries.RolloutRecord) -> VersionNumber | None:
    """Return the version before a rotation if programs can safely return to it, else None."""
    secret = view.secrets.get(rollout.secret_id or "")
    before = versions.find(secret.record, rollout.before_version or 0) if secret else None
    if secret is None or before is None or before.destroyed or before.exposed_at is not None:
        return None
    # Earlier formats record no revocation, and a failed program does not delay one.
    is_unknown = view.format < FORMAT_3 and versions.may_have_revoked(secret.record)
    # A revoked primary has one repair, which every message names: `versions.repair_command`.
    return None if before.revoked or is_unknown or secret.record.primary.revoked else before.number


def is_before_revoked(view: View, rollout: deliveries.RolloutRecord) -> bool:
    """Return whether the rollback of a rotation would return to a version that was revoked."""
    secret = view.secrets.get(rollout.secret_id or "")
    before = versions.find(secret.record, rollout.before_version or 0) if secret else None
    return before is not None and before.revoked is not None


def create_for_update(
    view: View,
    before: ServiceRecord | None,
    after: ServiceRecord,
    rollout_id: str,
    by: str,
    change: PolicyChange = UNCHANGED,
) -> deliveries.RolloutRecord:
    """Return the rollout of a service's spec to its tasks; `before`: None for a new service.

    A new service, and a change that nodes do not see, go to all tasks at once.
    """
    service_id = ServiceId(after.id)
    open_one = _open_rollout(view, service_id)
    unseen = before is not None and open_one is None and _seen(before.spec) == _seen(after.spec)
    policy = policy_for([after.spec], AT_ONCE if before is None or unseen else change)
    now_s = after.updated_at
    stored = (task.record for task in view.tasks_of_service(service_id))
    tasks = sorted((t for t in stored if t.state is TaskState.RUNNING), key=lambda task: task.id)
    rollout = deliveries.RolloutRecord(
        id=rollout_id,
        what=deliveries.RolloutKind.SERVICE,
        name=after.name,
        service_id=service_id,
        spec_number=after.spec_number,
        targets=tuple(_target(task, now_s, None) for task in tasks),
        started_at=now_s,
        started_by=by,
        canary_passed=True,
    )
    if before is None or policy is None:
        return rollout
    left = deliveries.EarlierSpec(before.spec_number, before.spec)
    good = _good_spec(open_one, left)
    own = {task.id: view.holds.spec(task) or left for task in tasks}
    kept = {one.number: one for one in (good, *own.values())}
    return msgspec.structs.replace(
        rollout,
        targets=tuple(
            _target(task, None, _unless(own[task.id].number, good.number)) for task in tasks
        ),
        policy=policy,
        before_spec_number=good.number,
        held_specs=tuple(kept[number] for number in sorted(kept)),
        canary_passed=policy.canary == 0,
    )


def _target(
    task: TaskRecord, released_at: float | None, before: int | None
) -> deliveries.RolloutTarget:
    state = (
        deliveries.TargetState.PENDING if released_at is None else deliveries.TargetState.RELEASED
    )
    return deliveries.RolloutTarget(
        task.service_id,
        task.node_id,
        state=state,
        released_at=released_at,
        before=before if released_at is None else None,
    )


def _unless(number: int, good: int) -> int | None:
    """Return the number that a target keeps, or None if it is the one that a rollback restores."""
    return None if number == good else number


def _open_rollout(view: View, changes: SecretId | ServiceId) -> deliveries.RolloutRecord | None:
    """Return the rollout of a secret or service that keeps tasks at a previous state, or None."""
    for stored in view.open_rollouts():
        rollout = stored.record
        if changes in {rollout.secret_id, rollout.service_id} and is_holding(rollout):
            return rollout
    return None


def _is_proven(rollout: deliveries.RolloutRecord) -> bool:
    states = {target.state for target in rollout.targets}
    return deliveries.TargetState.DONE in states and states <= _PROVEN


def _good_version(view: View, secret_id: SecretId, left: VersionNumber) -> VersionNumber:
    open_one = _open_rollout(view, secret_id)
    if open_one is None or _is_proven(open_one):
        return left
    return open_one.before_version or left


def took_back_previous(view: View, service: ServiceRecord) -> bool:
    """Return whether a rollout gave the service its present spec because the previous one failed.

    Finished rollouts are kept for a while only.
    """
    return any(
        stored.record.service_id == service.id
        and stored.record.back_spec_number == service.spec_number
        for stored in view.rollouts.values()
    )


def _good_spec(
    open_one: deliveries.RolloutRecord | None, left: deliveries.EarlierSpec
) -> deliveries.EarlierSpec:
    if open_one is None or _is_proven(open_one):
        return left
    number = open_one.before_spec_number
    return next((one for one in open_one.held_specs if one.number == number), left)


def _seen(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec without the fields that nodes do not see."""
    return msgspec.structs.replace(
        spec, constraints=(), replicas=None, labels={}, update=UpdatePolicy()
    )
