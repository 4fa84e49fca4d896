"""Creates the rollout of a change, and gathers the facts by which it advances. Pure.

When a secret gets another primary version, or a service another spec (the manual says *settings*),
the change is stored at once, but it has yet to reach the tasks. A rollout is the record of that: it
has a *target* for each affected task, and an update policy that says how many may change at a time.
A version affects the tasks that follow the primary, and a spec the tasks of its service. Tasks that
placement adds meanwhile are included.

Begin with `new_primary` and `create_for_update`. `progress` then decides each step, and
`store.indexes` knows which version or spec a task keeps until its turn.

The hard case is a change that replaces an unfinished one. Say that version 1 works, version 2 has
failed on the canary, and an operator now stores version 3. The code calls 2 the version that is
*left*, and 1 the *good* one: the last that was rolled out successfully.

    task         keeps until its turn   then gets   after a rollback
    the canary   2                      3           1
    the others   1                      3           1

So the new rollout starts from what each task has now, and its rollback never restores the change of
the unfinished rollout. Source: docs/how-to/grow.md#how-a-rollout-proceeds.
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

_STRICTNESS: Final = (FailureAction.CONTINUE, FailureAction.PAUSE, FailureAction.ROLLBACK)
"""The reactions to a failure, from the mildest to the strictest."""


class LiveRecords(Mapping[str, V]):
    """A mapping that looks each record up in the view when it is asked for.

    A view can have a hundred thousand secrets, of which a decision reads three, so a copy would
    cost too much. Like every read of a view, it is valid until the next await. `find` returns the
    value of an id, or None; `ids` yields the ids that may have one.
    """

    def __init__(self, find: Callable[[str], V | None], ids: Callable[[], Iterator[str]]) -> None:
        self._find = find
        self._ids = ids

    def __getitem__(self, key: str) -> V:
        value = self._find(key)
        if value is None:
            raise KeyError(key)
        return value

    def __iter__(self) -> Iterator[str]:
        return (key for key in self._ids() if key in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)


R = TypeVar("R", bound=Record)

MAX_FINISHED_ROLLOUTS: Final = 20
"""The most finished rollouts that stay in the store."""
NO_ROLLOUT: Final = (
    "there is no such rollout; finished ones are kept for a while only; `strongroom rollout ls` "
    "lists their ids"
)


@dataclass(frozen=True, slots=True)
class Facts:
    """The records from which a rollout's state is computed."""

    service: Mapping[str, ServiceRecord]
    """The services, by id."""
    secret: Mapping[str, VersionedRecord]
    """Secrets and configs, by id."""
    running: Mapping[str, TaskRecord]
    """The tasks that are meant to run, by id."""
    status: Mapping[str, TaskStatusRecord]
    """The last report of each task's agent, by task id."""
    fully_placed: Container[str]
    """Services for which placement is complete."""
    ready: Container[str] = frozenset()
    """Nodes with a session."""
    names: Mapping[str, str] = field(default_factory=dict)
    """Node id -> name."""
    holds: RolloutHolds = field(default_factory=RolloutHolds)
    """Which earlier version or spec each task keeps until it is released."""
    near: Callable[[deliveries.RolloutRecord], Iterable[TaskRecord]] | None = None
    """Returns the running tasks that a rollout may affect; None: all running tasks."""
    is_awaited: Callable[[str], bool] = lambda _node_id: False
    """Returns whether a node has yet to return after a restore or recovery."""
    returned_at: Callable[[deliveries.RolloutTarget], float] = lambda _create_target: 0.0
    """Returns when a target's node came back, if the target was released before a restore or
    recovery; otherwise 0."""
    ownership: Ownership | None = None
    """Distinguishes other teams' services from the secret owner's. None: all are the owner's."""

    def followers(self, rollout: deliveries.RolloutRecord) -> frozenset[ServiceId]:
        """Return the services whose health and update policy this rollout ignores."""
        if self.ownership is None:
            return frozenset()
        return self.ownership.followers(rollout, (target.service_id for target in rollout.targets))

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


def facts_of(view: View, fully_placed: Container[str] = frozenset()) -> Facts:
    """Return the `Facts` of a view. `fully_placed`: the services whose placement is complete."""
    return Facts(
        service=LiveRecords(lambda key: _record_of(view.services.get(key)), view.services.__iter__),
        secret=LiveRecords(
            lambda key: _record_of(view.source(SecretId(key))),
            lambda: iter((*view.secrets, *view.configs)),
        ),
        running=LiveRecords(lambda key: _if_running(view.tasks.get(key)), view.tasks.__iter__),
        status=LiveRecords(
            lambda key: _record_of(view.task_statuses.get(key)), view.task_statuses.__iter__
        ),
        fully_placed=fully_placed,
        ready=LiveRecords(
            lambda key: _if_ready(view.node_statuses.get(key)), view.node_statuses.__iter__
        ),
        names=LiveRecords(lambda key: _name_of(view.nodes.get(key)), view.nodes.__iter__),
        holds=view.holds,
        near=partial(_list_candidate_tasks, view),
        is_awaited=partial(is_awaited, view),
        returned_at=partial(_find_return_time, view),
        ownership=Ownership(view),
    )


def _find_return_time(view: View, target: deliveries.RolloutTarget) -> float:
    if target.released_at is None or not is_inherited(view, target.released_at):
        return 0.0
    status = _if_ready(view.node_statuses.get(target.node_id))
    return 0.0 if status is None else status.since


def _record_of(stored: Stored[R] | None) -> R | None:
    return stored.record if stored is not None else None


def _if_running(stored: Stored[TaskRecord] | None) -> TaskRecord | None:
    task = _record_of(stored)
    return task if task is not None and task.state is TaskState.RUNNING else None


def _if_ready(stored: Stored[NodeStatusRecord] | None) -> NodeStatusRecord | None:
    status = _record_of(stored)
    return status if status is not None and status.state is NodeState.READY else None


def _name_of(stored: Stored[NodeRecord] | None) -> str | None:
    return stored.record.name if stored is not None else None


def _list_candidate_tasks(view: View, rollout: deliveries.RolloutRecord) -> list[TaskRecord]:
    """Return the running tasks of the rollout's service, or of the services with its secret."""
    services = {rollout.service_id} if rollout.service_id is not None else set()
    if rollout.secret_id is not None:
        referring = view.services_referring_to(rollout.secret_id)
        services |= {ServiceId(stored.record.id) for stored in referring}
    tasks = (
        stored.record for service_id in services for stored in view.tasks_of_service(service_id)
    )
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
        if _has_same_object(stored.record, by)
    ]


def outdated(
    rollouts: Iterable[Stored[deliveries.RolloutRecord]],
) -> list[Stored[deliveries.RolloutRecord]]:
    """Return the finished rollouts except the `MAX_FINISHED_ROLLOUTS` that ended last.

    The end counts, not the start: a client that waits for a long rollout must still find it after
    its end, even if many others began and ended in the meantime.
    """
    ended = [
        (at, stored.record.id, stored)
        for stored in rollouts
        if (at := stored.record.finished_at) is not None
    ]
    ended.sort(key=lambda entry: entry[:2])
    return [stored for _, _, stored in ended[:-MAX_FINISHED_ROLLOUTS]]


def desired_version(
    reference: SecretReference, secret: VersionedRecord | None, earlier: VersionNumber | None = None
) -> VersionNumber | None:
    """Return the version that a task should have: the pinned one, else `earlier`, else the primary.

    `earlier`: the version that an open rollout keeps for the task. The result is None if the secret
    was removed, and the reference pins no version.
    """
    if reference.version is not None or secret is None:
        return reference.version
    return earlier or secret.primary.number


def _has_same_object(first: deliveries.RolloutRecord, second: deliveries.RolloutRecord) -> bool:
    """Return whether two different rollouts change the same secret or service."""
    if first.id == second.id or first.what is not second.what:
        return False
    if first.what is deliveries.RolloutKind.ROTATE:
        return first.secret_id == second.secret_id
    return first.service_id == second.service_id


class PolicyChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Overrides the services' policies for one rollout; None: no override."""

    parallelism: int | None = None
    delay_s: float | None = None
    canary: int | None = None
    monitor_s: float | None = None
    patience_s: float | None = None
    on_failure: FailureAction | None = None
    at_once: bool = False
    """Whether to change all tasks at once and without health checks, as a rollback does."""


UNCHANGED: Final = PolicyChange()
AT_ONCE: Final = PolicyChange(at_once=True)


def policy_for(
    specs: Iterable[ServiceSpec], change: PolicyChange = UNCHANGED
) -> UpdatePolicy | None:
    """Return the policy of a rollout to services with these specs.

    A new version affects every service that follows the secret, so the strictest of their policies
    applies to all, unless the operator overrides it with `change`
    (docs/how-to/grow.md#roll-out-safely).

    None: nothing asks for more than a change of all tasks at once, without health checks. Raises
    InvalidRequest if `change` is out of range.
    """
    if change.at_once:
        return None
    all_specs = tuple(specs)
    policy = _apply_overrides(_combine_strictest([spec.update for spec in all_specs]), change)
    has_health_check = any(spec.health is not None for spec in all_specs)
    has_stages = policy.canary or policy.parallelism or policy.delay_s or policy.monitor_s
    if has_stages or has_health_check or policy.on_failure is not FailureAction.PAUSE:
        return policy
    return None


def _combine_strictest(policies: list[UpdatePolicy]) -> UpdatePolicy:
    """Return the strictest value of each setting; a parallelism of 0 means no limit."""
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


def _apply_overrides(policy: UpdatePolicy, change: PolicyChange) -> UpdatePolicy:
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
    if _find_good_version(view, SecretId(after.id), left) != left and not hook_of(after):
        # The version that is left never finished its rollout, so a plain `secret rollback` skips
        # it. With a hook it is not skipped, because it is what the third party knows.
        after = versions.passed_over(after, left)
    after = with_primary_replaced(view, stored.record, after, rollout_id)
    rollout = create_for_rotation(view, stored.record, after, rollout_id, by, change)
    steps: tuple[Step, ...] = (Replace(stored, after), Create(rollout), *supersede(view, rollout))
    return NewPrimary(rollout, steps)


_PROVEN: Final = frozenset(
    {deliveries.TargetState.DONE, deliveries.TargetState.GONE, deliveries.TargetState.UNREACHABLE}
)
"""The target states that give no reason to doubt a change; see `_is_proven`."""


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
    good = _find_good_version(view, secret_id, left)
    # While the owner decides (`ownership`), the policies of other teams' services do not count.
    followers: frozenset[ServiceId] = frozenset()
    if owner_decides(after, good):
        followers = Ownership(view).foreign(after, (task.service_id for task, _ in tasks))
    policy = policy_for((spec for task, spec in tasks if task.service_id not in followers), change)
    if policy is None and not change.at_once:
        # If a restarted program fails with the version that is left, the one before is the good
        # one.
        failed = find_paused_by_program(view, secret_id)
        good = (failed.before_version if failed is not None else None) or good
    now_s = after.updated_at
    targets = [
        _create_target(
            task,
            None if policy is not None else now_s,
            _unless_good(view.holds.version(task, secret_id) or left, good),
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

    A new service goes to all tasks at once. So does a change that nodes do not see, such as of the
    replicas, unless an earlier update is still under way.
    """
    service_id = ServiceId(after.id)
    unfinished = _find_holding_rollout(view, service_id)
    is_unseen = (
        before is not None
        and unfinished is None
        and _as_nodes_see(before.spec) == _as_nodes_see(after.spec)
    )
    policy = policy_for([after.spec], AT_ONCE if before is None or is_unseen else change)
    now_s = after.updated_at
    stored = (task.record for task in view.tasks_of_service(service_id))
    tasks = sorted(
        (task for task in stored if task.state is TaskState.RUNNING), key=lambda task: task.id
    )
    rollout = deliveries.RolloutRecord(
        id=rollout_id,
        what=deliveries.RolloutKind.SERVICE,
        name=after.name,
        service_id=service_id,
        spec_number=after.spec_number,
        targets=tuple(_create_target(task, now_s, None) for task in tasks),
        started_at=now_s,
        started_by=by,
        canary_passed=True,
    )
    if before is None or policy is None:
        return rollout
    # The rollout carries every spec that a task keeps until its turn, and the one for a rollback.
    left = deliveries.EarlierSpec(before.spec_number, before.spec)
    good = _find_good_spec(unfinished, left)
    current = {task.id: view.holds.spec(task) or left for task in tasks}
    earlier_specs = {earlier.number: earlier for earlier in (good, *current.values())}
    return msgspec.structs.replace(
        rollout,
        targets=tuple(
            _create_target(task, None, _unless_good(current[task.id].number, good.number))
            for task in tasks
        ),
        policy=policy,
        before_spec_number=good.number,
        held_specs=tuple(earlier_specs[number] for number in sorted(earlier_specs)),
        canary_passed=policy.canary == 0,
    )


def _create_target(
    task: TaskRecord, released_at: float | None, before: int | None
) -> deliveries.RolloutTarget:
    """Return a rollout target for a task.

    If `released_at` is None, the target is pending and stays at the version or spec number
    `before`.
    """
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


def _unless_good(number: int, good: int) -> int | None:
    """Return `number`, or None if it equals `good`, which the rollout itself already records."""
    return None if number == good else number


def _find_holding_rollout(
    view: View, object_id: SecretId | ServiceId
) -> deliveries.RolloutRecord | None:
    """Return the rollout of a secret or service that keeps tasks at a previous state, or None."""
    for stored in view.open_rollouts():
        rollout = stored.record
        if object_id in {rollout.secret_id, rollout.service_id} and is_holding(rollout):
            return rollout
    return None


def _is_proven(rollout: deliveries.RolloutRecord) -> bool:
    """Return whether an unfinished rollout succeeded on all reachable tasks, and at least one."""
    states = {target.state for target in rollout.targets}
    return deliveries.TargetState.DONE in states and states <= _PROVEN


def _find_good_version(view: View, secret_id: SecretId, left: VersionNumber) -> VersionNumber:
    """Return the version that a rollback is to restore: `left`, unless its rollout is in doubt."""
    unfinished = _find_holding_rollout(view, secret_id)
    if unfinished is None or _is_proven(unfinished):
        return left
    return unfinished.before_version or left


def took_back_previous(view: View, service: ServiceRecord) -> bool:
    """Return whether a rollback gave the service its present spec, because the previous one failed.

    Finished rollouts are stored for a while only; after that, the result is False.
    """
    return any(
        stored.record.service_id == service.id
        and stored.record.back_spec_number == service.spec_number
        for stored in view.rollouts.values()
    )


def _find_good_spec(
    unfinished: deliveries.RolloutRecord | None, left: deliveries.EarlierSpec
) -> deliveries.EarlierSpec:
    """Return the spec that a rollback is to restore: `left`, unless its rollout is in doubt."""
    if unfinished is None or _is_proven(unfinished):
        return left
    number = unfinished.before_spec_number
    return next((earlier for earlier in unfinished.held_specs if earlier.number == number), left)


def _as_nodes_see(spec: ServiceSpec) -> ServiceSpec:
    """Return a spec without the fields that nodes do not see."""
    return msgspec.structs.replace(
        spec, constraints=(), replicas=None, labels={}, update=UpdatePolicy()
    )
