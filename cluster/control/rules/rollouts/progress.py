"""The state machine of a rollout: computes its next state from its record and from reports. Pure.

    running --the group is complete and its delay over--> running, next group released
            --a task fails--> paused | rolling_back | running (by its policy)
            --all tasks are complete--> finished | failed
    paused  --all tasks succeed after all--> finished
    rolling_back --all tasks are back or given up--> rolled_back | failed

A group is released only when all tasks released before are complete: first the canaries, then as
many at once as the policy allows. A rollout without a policy releases all tasks at its start. The
record holds all state, so any manager can take the next step.

A routine rotation waits until each task has taken up the version (`version_uptake`). Without a
policy, it is paused for as long as a restarted program fails.

Followers (`ownership`) are released last and together. Only their files are judged, and their
failure stops nothing.

A rollback restores the previous version or spec in the same transaction. The failed version is
retired, so it is never issued again automatically. Its value is kept, and an operator can still
make it primary. Only an operator rolls back to an exposed version. Source:
docs/how-to/grow.md#how-a-rollout-proceeds.
"""

from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.rollouts import rollouts
from strongroom.cluster.control.rules.rotations.retention import retire_unneeded, value_removals
from strongroom.cluster.control.rules.rotations.revocations import with_primary_replaced
from strongroom.cluster.control.rules.secrets import version_uptake
from strongroom.cluster.control.rules.secrets.ownership import describe_overruling, is_exposed
from strongroom.cluster.control.rules.secrets.versions import made_primary, rollback_target
from strongroom.cluster.control.rules.services.specs import check_usable
from strongroom.cluster.control.rules.services.user_ids import restored_spec
from strongroom.cluster.protocol.errors import Conflict, InvariantViolation, VersionNotFound
from strongroom.cluster.protocol.ids import SecretId, ServiceId, TaskId, VersionNumber
from strongroom.cluster.protocol.notices import RESTART_FAILED, RESTARTING, UNPROVEN, parts_of
from strongroom.cluster.store.indexes import includes_new_tasks, is_holding
from strongroom.cluster.store.records import deliveries
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import (
    FailureAction,
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskStatusRecord,
    UpdatePolicy,
    task_id,
)
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import Stored, View

# The state of one target (a task of the rollout), from the reports of its agent.
#
#     pending | unreachable --release--> released
#     released --files in place and healthy--> done
#     released --error, unhealthy, or timeout--> failed
#     done --unhealthy--> failed
#     any --the task is removed or no longer affected--> gone
#
# During a rollback, `released` leads to `back` instead of `done`. Each state is computed anew, so a
# task that recovers leaves `failed`. For a task that is done, only its health is checked again.

NO_FILES: Final = "its files are not in place"
NO_HEALTH: Final = "its health check gave no answer"
NOTHING_BEFORE: Final = "there is nothing before this change to go back to"
"""The error if a rollout has no previous version or spec."""
LONGEST_PROOF_S: Final = 30.0
"""How long a task is watched if its restarted program stays unproven, as a suspended one does."""
PATIENCE_CHECK_S: Final = 1.0
"""Without a policy each service has its own patience, whose end is checked at this interval."""


def with_current_state(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    facts: rollouts.Facts,
    now_s: float,
    followers: Collection[ServiceId] = (),
) -> deliveries.RolloutTarget:
    """Return a target with its current state; `at` changes only with state or error."""
    task = facts.running.get(task_id(target.service_id, target.node_id))
    if task is None or not rollouts.affects(rollout, task, facts):
        return _moved(target, deliveries.TargetState.GONE, now_s)
    if target.released_at is None:
        ready = target.node_id in facts.ready
        return _moved(
            target,
            deliveries.TargetState.PENDING if ready else deliveries.TargetState.UNREACHABLE,
            now_s,
        )
    if rollout.policy is None:
        judged = _files_judged(rollout, target, task, facts, now_s)
        if target.service_id in followers:
            return judged
        if judged.state is not deliveries.TargetState.DONE:
            return (
                target if version_uptake.has_failed_program(target) else judged
            )  # as after a reboot
        return _programs_judged(rollout, target, task, facts, now_s)
    if target.service_id in followers:
        return _followed(rollout, target, task, facts, now_s)
    return _proven(rollout, target, task, facts, now_s)


def with_rollback_state(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    """Return a target of a rollback with its current state."""
    if target.state in {deliveries.TargetState.BACK, deliveries.TargetState.GONE}:
        return target
    task = facts.running.get(task_id(target.service_id, target.node_id))
    if task is None or not rollouts.affects(rollout, task, facts):
        return _moved(target, deliveries.TargetState.GONE, now_s)
    status = facts.status.get(TaskId(task.id))
    late = _is_late(rollout, target, facts, now_s)
    if status is None or not _is_back(rollout, task, status, facts):
        if not late:
            return _moved(target, deliveries.TargetState.RELEASED, now_s)
        ready = target.node_id in facts.ready
        error = status.error if status is not None and status.error else NO_FILES
        return _moved(
            target,
            deliveries.TargetState.FAILED if ready else deliveries.TargetState.UNREACHABLE,
            now_s,
            error,
        )
    match _health(task, status, facts):
        case True:
            return _moved(target, deliveries.TargetState.BACK, now_s)
        case False:
            return _moved(target, deliveries.TargetState.FAILED, now_s, _complaint(status))
        case None:
            state = deliveries.TargetState.FAILED if late else deliveries.TargetState.RELEASED
            return _moved(target, state, now_s, _describe_silence(status) if late else "")


def released(target: deliveries.RolloutTarget, now_s: float) -> deliveries.RolloutTarget:
    """Return a target as released: its task gets the change from now on."""
    return msgspec.structs.replace(
        target,
        state=deliveries.TargetState.RELEASED,
        at=now_s,
        error="",
        released_at=now_s,
        healthy_since=None,
    )


def _files_judged(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    status = facts.status.get(TaskId(task.id))
    if status is None:
        return _moved(target, deliveries.TargetState.RELEASED, now_s)
    if _in_place(rollout, task, status, facts):
        return _moved(target, deliveries.TargetState.DONE, now_s)
    if status.error:
        return _moved(target, deliveries.TargetState.FAILED, now_s, status.error)
    return _moved(target, deliveries.TargetState.RELEASED, now_s)


def _programs_judged(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    """Return a target of a rollout without a policy, whose files are in place."""
    uptake = _routine_uptake(rollout, facts.status[task.id], facts)
    if uptake is version_uptake.Uptake.COMPLETE or (spec := facts.spec_of(task)) is None:
        return _moved(target, deliveries.TargetState.DONE, now_s)
    since = now_s if target.healthy_since is None else target.healthy_since
    is_late = now_s - since >= (rollout.patience_s or spec.update.patience_s)
    if target.state is deliveries.TargetState.DONE:
        # A node that is down keeps the rollout open, also during the restarts of later changes.
        is_own_restart = target.healthy_since is not None and not is_late
        if not (is_own_restart and uptake is version_uptake.Uptake.FAILED):
            return target
    target = msgspec.structs.replace(target, healthy_since=since)
    is_trying_again = (
        version_uptake.has_failed_program(target) and uptake is not version_uptake.Uptake.NOTIFYING
    )
    if uptake is version_uptake.Uptake.FAILED or is_trying_again:
        return _moved(target, deliveries.TargetState.FAILED, now_s, RESTART_FAILED)
    return _moved(
        target, deliveries.TargetState.DONE if is_late else deliveries.TargetState.RELEASED, now_s
    )


def _routine_uptake(
    rollout: deliveries.RolloutRecord, status: TaskStatusRecord, facts: rollouts.Facts
) -> version_uptake.Uptake:
    """Return how far a task is with a routine rotation; for any other change, `COMPLETE`."""
    secret = facts.secret.get(rollout.secret_id or "") if status.on_change_error else None
    if not isinstance(secret, SecretRecord) or not version_uptake.is_routine(
        secret, rollout.started_at
    ):
        return version_uptake.Uptake.COMPLETE
    return version_uptake.uptake_of(status.on_change_error, has_hook=bool(hook_of(secret)))


def _followed(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    """Return the target of a follower: its health check does not count."""
    status = facts.status.get(TaskId(task.id))
    if status is not None and _in_place(rollout, task, status, facts):
        return _moved(target, deliveries.TargetState.DONE, now_s)
    return _unanswered(target, status, now_s, late=_is_late(rollout, target, facts, now_s))


def _proven(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    status = facts.status.get(TaskId(task.id))
    in_place = status is not None and _in_place(rollout, task, status, facts)
    if status is not None and in_place and _health(task, status, facts) is False:
        return _moved(target, deliveries.TargetState.FAILED, now_s, _complaint(status))
    if target.state is deliveries.TargetState.DONE:
        return target
    late = _is_late(rollout, target, facts, now_s)
    if status is None or not in_place:
        return _unanswered(target, status, now_s, late=late)
    if _health(task, status, facts) is None:
        waiting = msgspec.structs.replace(target, healthy_since=None)
        state = deliveries.TargetState.FAILED if late else deliveries.TargetState.RELEASED
        return _moved(waiting, state, now_s, _describe_silence(status) if late else "")
    since = target.healthy_since if target.healthy_since is not None else now_s
    watched = msgspec.structs.replace(target, healthy_since=since)
    over = now_s - since >= max(_policy(rollout).monitor_s, _proof_s(task, status, facts))
    if not late and _routine_uptake(rollout, status, facts) is version_uptake.Uptake.NOTIFYING:
        over = False
    return _moved(
        watched, deliveries.TargetState.DONE if over else deliveries.TargetState.RELEASED, now_s
    )


def _proof_s(task: TaskRecord, status: TaskStatusRecord, facts: rollouts.Facts) -> float:
    """Return how long to watch a restarted program that no health check judges."""
    spec = facts.spec_of(task)
    is_checked = spec is not None and spec.health is not None
    is_unproven = UNPROVEN in parts_of(status.on_change_error)
    return LONGEST_PROOF_S if is_unproven and not is_checked else 0.0


def _unanswered(
    target: deliveries.RolloutTarget, status: TaskStatusRecord | None, now_s: float, *, late: bool
) -> deliveries.RolloutTarget:
    """Return a target whose files are not in place."""
    waiting = msgspec.structs.replace(target, healthy_since=None)
    released_at = target.released_at or 0.0
    # An older error concerns the previous change.
    if status is not None and status.error and (late or status.at >= released_at):
        return _moved(waiting, deliveries.TargetState.FAILED, now_s, status.error)
    state = deliveries.TargetState.FAILED if late else deliveries.TargetState.RELEASED
    return _moved(waiting, state, now_s, NO_FILES if late else "")


def _is_late(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    facts: rollouts.Facts,
    now_s: float,
) -> bool:
    since_s = max(target.released_at or now_s, facts.returned_at(target))
    return now_s - since_s >= _policy(rollout).patience_s and not facts.is_awaited(target.node_id)


def _policy(rollout: deliveries.RolloutRecord) -> UpdatePolicy:
    if rollout.policy is None:
        raise InvariantViolation("a rollout without a policy has no steps to time")
    return rollout.policy


def _health(task: TaskRecord, status: TaskStatusRecord, facts: rollouts.Facts) -> bool | None:
    """Return the result of the service's health check; without a check, True.

    A program that is restarted must run again first, also without a check.
    """
    uptake = version_uptake.uptake_of(status.on_change_error)
    if uptake is version_uptake.Uptake.RESTARTING:
        return None
    if uptake is version_uptake.Uptake.FAILED:
        return False
    spec = facts.spec_of(task)
    return True if spec is None or spec.health is None else status.healthy


def _describe_silence(status: TaskStatusRecord) -> str:
    return RESTARTING if RESTARTING in parts_of(status.on_change_error) else NO_HEALTH


def _complaint(status: TaskStatusRecord) -> str:
    if RESTART_FAILED in parts_of(status.on_change_error):
        return RESTART_FAILED
    return f"unhealthy: {status.health_detail}" if status.health_detail else "unhealthy"


def _in_place(
    rollout: deliveries.RolloutRecord,
    task: TaskRecord,
    status: TaskStatusRecord,
    facts: rollouts.Facts,
) -> bool:
    if status.error:
        return False
    if rollout.what is deliveries.RolloutKind.ROTATE:
        return _holds(status, facts.spec_of(task), rollout.secret_id, rollout.version)
    return _holds_spec(task, status, facts, rollout.spec_number or 0)


def _is_back(
    rollout: deliveries.RolloutRecord,
    task: TaskRecord,
    status: TaskStatusRecord,
    facts: rollouts.Facts,
) -> bool:
    if status.error:
        return False
    if rollout.what is deliveries.RolloutKind.ROTATE:
        return _holds(status, facts.spec_of(task), rollout.secret_id, rollout.before_version)
    return _holds_spec(task, status, facts, rollout.back_spec_number or 0)


def _holds(
    status: TaskStatusRecord,
    spec: ServiceSpec | None,
    secret_id: SecretId | None,
    version: VersionNumber | None,
) -> bool:
    mounted = [one.version for one in status.mounted if one.secret_id == secret_id]
    if version is None or version not in mounted:
        return False
    references = [one for one in (spec.references if spec else ()) if one.secret_id == secret_id]
    if not any(one.previous for one in references):
        return True
    # Until a rollback arrives, a task has its version only as `NAME.previous`, beside a later one.
    return max(mounted) <= max(one.version or version for one in references)


def _holds_spec(
    task: TaskRecord, status: TaskStatusRecord, facts: rollouts.Facts, number: int
) -> bool:
    service = facts.service.get(task.service_id)
    mounted: set[tuple[SecretId, VersionNumber | None]] = {
        (m.secret_id, m.version) for m in status.mounted
    }
    return (
        service is not None
        and status.spec_number >= number
        and _wanted(service, task, facts) <= mounted
    )


def _wanted(
    service: ServiceRecord, task: TaskRecord, facts: rollouts.Facts
) -> set[tuple[SecretId, VersionNumber | None]]:
    return {
        (
            reference.secret_id,
            rollouts.desired_version(
                reference,
                facts.secret.get(reference.secret_id),
                facts.holds.version(task, reference.secret_id),
            ),
        )
        for reference in service.spec.references
    }


def _moved(
    target: deliveries.RolloutTarget, state: deliveries.TargetState, now_s: float, error: str = ""
) -> deliveries.RolloutTarget:
    if (state, error) == (target.state, target.error):
        return target
    return msgspec.structs.replace(target, state=state, at=now_s, error=error)


_OVER: Final = frozenset({deliveries.TargetState.DONE, deliveries.TargetState.GONE})
_NAMED: Final = 3
"""The most targets that a reason lists; each target has its own error."""


def step(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> deliveries.RolloutRecord:
    """Return an open rollout with its next state; may release targets.

    If the state changes to `rolling_back`, the same transaction must restore the previous version
    or spec (`rollback_steps`).
    """
    if rollout.state is deliveries.RolloutState.ROLLING_BACK:
        return _rollback_step(rollout, facts, now_s)
    rollout = msgspec.structs.replace(rollout, targets=_all_targets(rollout, facts, now_s))
    followers = facts.followers(rollout)
    targets = tuple(
        with_current_state(rollout, target, facts, now_s, followers) for target in rollout.targets
    )
    rollout = msgspec.structs.replace(rollout, targets=targets)
    own = [target for target in targets if target.service_id not in followers]
    if rollout.policy is None:
        rollout = _paused_while_programs_fail(rollout, facts)
    if rollout.policy is None or rollout.state is deliveries.RolloutState.PAUSED:
        return _finished_if_complete(rollout, facts, followers, now_s)
    failed = [target for target in own if target.state is deliveries.TargetState.FAILED]
    if failed and rollout.policy.on_failure is not FailureAction.CONTINUE:
        return _stopped(rollout, rollout.policy, _why_stopped(rollout, failed, facts), now_s)
    if any(target.state is deliveries.TargetState.RELEASED for target in own):
        return msgspec.structs.replace(rollout, rested_since=None)
    return _next_group(rollout, rollout.policy, own, facts, now_s)


def begin_rollback(
    rollout: deliveries.RolloutRecord, reason: str, now_s: float
) -> deliveries.RolloutRecord:
    """Return a rollout as rolling back; targets that were never changed are already back."""

    def turned(target: deliveries.RolloutTarget) -> deliveries.RolloutTarget:
        if target.state is deliveries.TargetState.GONE:
            return target
        if target.released_at is None and target.before is None:
            return msgspec.structs.replace(
                target, state=deliveries.TargetState.BACK, at=now_s, error=""
            )
        return released(target, now_s)

    return msgspec.structs.replace(
        rollout,
        state=deliveries.RolloutState.ROLLING_BACK,
        reason=reason,
        targets=tuple(turned(target) for target in rollout.targets),
        rested_since=None,
    )


def can_go_back(rollout: deliveries.RolloutRecord) -> bool:
    """Return whether there is a previous version or spec to restore."""
    return rollout.before_version is not None or rollout.before_spec_number is not None


def newest_s(rollout: deliveries.RolloutRecord) -> float | None:
    """Return the newest timestamp from which the rollout counts a wait, as unix seconds."""
    moments = [rollout.rested_since]
    for target in rollout.targets:
        moments += [target.released_at, target.healthy_since]
    return max((moment for moment in moments if moment is not None), default=None)


def due_s(rollout: deliveries.RolloutRecord, now_s: float) -> float | None:
    """Return when the rollout changes next even if nothing is reported, as unix seconds."""
    policy = rollout.policy
    if rollout.finished_at is not None:
        return None
    if policy is None:
        return (
            now_s + PATIENCE_CHECK_S
            if any(map(version_uptake.is_taking_up, rollout.targets))
            else None
        )
    moments = [] if rollout.rested_since is None else [rollout.rested_since + policy.delay_s]
    for target in rollout.targets:
        if target.state is not deliveries.TargetState.RELEASED:
            continue
        if target.released_at is not None:
            moments.append(target.released_at + policy.patience_s)
        if target.healthy_since is not None:
            moments.append(target.healthy_since + policy.monitor_s)
            moments.append(target.healthy_since + max(policy.monitor_s, LONGEST_PROOF_S))
    return min((moment for moment in moments if moment > now_s), default=None)


def _next_group(
    rollout: deliveries.RolloutRecord,
    policy: UpdatePolicy,
    own: list[deliveries.RolloutTarget],
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutRecord:
    """Release the next group of `own`, the targets that are no followers; none is in progress."""
    started = [
        t for t in own if t.released_at is not None and t.state is not deliveries.TargetState.GONE
    ]
    waiting = [t for t in own if t.state is deliveries.TargetState.PENDING]
    unreachable = (t for t in own if t.state is deliveries.TargetState.UNREACHABLE)
    down = [t for t in unreachable if not facts.is_awaited(t.node_id)]
    if not rollout.canary_passed:
        lacking = policy.canary - len(started)
        # A canary must report, so nodes that are down are chosen last.
        canaries = [*waiting, *down][: max(lacking, 0)]
        if canaries:
            return _released(rollout, canaries, now_s)
        if not started:
            return rollout if _is_awaited(own, facts) else _last_group(rollout, facts, now_s)
        rollout = msgspec.structs.replace(rollout, canary_passed=True)
    rested_since = now_s if rollout.rested_since is None else rollout.rested_since
    rollout = msgspec.structs.replace(rollout, rested_since=rested_since)
    if not waiting:
        return rollout if _is_awaited(own, facts) else _last_group(rollout, facts, now_s)
    if started and now_s - rested_since < policy.delay_s:
        return rollout
    return _released(rollout, waiting[: policy.parallelism or None], now_s)


def _is_awaited(targets: Iterable[deliveries.RolloutTarget], facts: rollouts.Facts) -> bool:
    return any(
        t.state is deliveries.TargetState.UNREACHABLE and facts.is_awaited(t.node_id)
        for t in targets
    )


def _last_group(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> deliveries.RolloutRecord:
    """Release the followers; finish once each of them has a result."""
    if waiting := [t for t in rollout.targets if t.state is deliveries.TargetState.PENDING]:
        return _released(rollout, waiting, now_s)
    if any(target.state is deliveries.TargetState.RELEASED for target in rollout.targets):
        return rollout
    return _over(rollout, facts, now_s)


def _released(
    rollout: deliveries.RolloutRecord, group: Iterable[deliveries.RolloutTarget], now_s: float
) -> deliveries.RolloutRecord:
    chosen = {_task(target) for target in group}
    targets = tuple(
        released(target, now_s) if _task(target) in chosen else target for target in rollout.targets
    )
    return msgspec.structs.replace(rollout, targets=targets, rested_since=None)


def _over(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> deliveries.RolloutRecord:
    """Finish the rollout. Unreachable nodes are left out only if another target has a result."""
    left = [t for t in rollout.targets if t.state is deliveries.TargetState.UNREACHABLE]
    failed = [t for t in rollout.targets if t.state is deliveries.TargetState.FAILED]
    done = any(target.state is deliveries.TargetState.DONE for target in rollout.targets)
    if (
        _is_awaited(left, facts)
        or not _settled(rollout, facts)
        or (left and not done and not failed)
    ):
        return rollout
    said = [_failures(failed, facts)] if failed else []
    said += [f"left behind: {_names(left, facts)}"] if left else []
    state = deliveries.RolloutState.FAILED if failed else deliveries.RolloutState.FINISHED
    return msgspec.structs.replace(rollout, state=state, reason="; ".join(said), finished_at=now_s)


def _why_stopped(
    rollout: deliveries.RolloutRecord, failed: list[deliveries.RolloutTarget], facts: rollouts.Facts
) -> str:
    """Return the failures; if all are of foreign services, also how the owner overrules them."""
    reason = _failures(failed, facts)
    secret = facts.secret.get(rollout.secret_id or "")
    if facts.ownership is None or not isinstance(secret, SecretRecord):
        return reason
    services = {target.service_id for target in failed}
    if facts.ownership.foreign(secret, services) != services:
        return reason
    return f"{reason}; {describe_overruling(secret.name)}"


def _paused_while_programs_fail(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts
) -> deliveries.RolloutRecord:
    failed = [target for target in rollout.targets if version_uptake.has_failed_program(target)]
    state = deliveries.RolloutState.PAUSED if failed else deliveries.RolloutState.RUNNING
    if state is rollout.state:
        return rollout
    reason = _why_stopped(rollout, failed, facts) if failed else ""
    return msgspec.structs.replace(rollout, state=state, reason=reason)


def _stopped(
    rollout: deliveries.RolloutRecord, policy: UpdatePolicy, reason: str, now_s: float
) -> deliveries.RolloutRecord:
    if policy.on_failure is FailureAction.ROLLBACK and can_go_back(rollout):
        return begin_rollback(rollout, reason, now_s)
    return msgspec.structs.replace(rollout, state=deliveries.RolloutState.PAUSED, reason=reason)


def _rollback_step(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> deliveries.RolloutRecord:
    targets = tuple(
        with_rollback_state(rollout, target, facts, now_s) for target in rollout.targets
    )
    rollout = msgspec.structs.replace(rollout, targets=targets)
    if any(target.state is deliveries.TargetState.RELEASED for target in targets):
        return rollout
    failed = [t for t in targets if t.state is deliveries.TargetState.FAILED]
    left = [t for t in targets if t.state is deliveries.TargetState.UNREACHABLE]
    reason = rollout.reason
    if failed:
        reason = f"{reason}; the way back failed: {_failures(failed, facts)}"
    if left:
        reason = f"{reason}; not back yet: {_names(left, facts)}"
    state = deliveries.RolloutState.FAILED if failed else deliveries.RolloutState.ROLLED_BACK
    return msgspec.structs.replace(rollout, state=state, reason=reason, finished_at=now_s)


def _finished_if_complete(
    rollout: deliveries.RolloutRecord,
    facts: rollouts.Facts,
    followers: Collection[ServiceId],
    now_s: float,
) -> deliveries.RolloutRecord:
    """Finish a rollout that releases no group, once nothing is left but failed followers."""
    left = [target for target in rollout.targets if target.state not in _OVER]
    if not all(
        t.state is deliveries.TargetState.FAILED and t.service_id in followers for t in left
    ):
        return rollout
    if not _settled(rollout, facts):
        return rollout
    state = deliveries.RolloutState.FAILED if left else deliveries.RolloutState.FINISHED
    return msgspec.structs.replace(
        rollout, state=state, reason=_failures(left, facts), finished_at=now_s
    )


def _all_targets(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> tuple[deliveries.RolloutTarget, ...]:
    """Return the targets, including tasks that were added since the rollout began."""
    if rollout.what is deliveries.RolloutKind.ROTATE and not is_holding(rollout):
        return rollout.targets
    known = {_task(target) for target in rollout.targets}
    at_once = rollout.policy is None or includes_new_tasks(rollout)
    added = tuple(
        deliveries.RolloutTarget(
            task.service_id,
            task.node_id,
            state=deliveries.TargetState.RELEASED if at_once else deliveries.TargetState.PENDING,
            at=now_s,
            released_at=now_s if at_once else None,
        )
        for task in sorted(facts.candidate_tasks(rollout), key=lambda task: task.id)
        if task.id not in known and rollouts.affects(rollout, task, facts)
    )
    return (*rollout.targets, *added)


def _settled(rollout: deliveries.RolloutRecord, facts: rollouts.Facts) -> bool:
    """Return whether placement is complete: tasks not placed yet belong to the rollout too."""
    if rollout.what is deliveries.RolloutKind.ROTATE or rollout.service_id not in facts.service:
        return True
    return rollout.service_id in facts.settled


def _failures(failed: list[deliveries.RolloutTarget], facts: rollouts.Facts) -> str:
    said = [f"{_where(target, facts)}: {target.error}" for target in failed[:_NAMED]]
    more = len(failed) - len(said)
    return "; ".join([*said, f"and {more} more"] if more else said)


def _names(targets: list[deliveries.RolloutTarget], facts: rollouts.Facts) -> str:
    said = [_where(target, facts) for target in targets[:_NAMED]]
    more = len(targets) - len(said)
    return ", ".join([*said, f"and {more} more"] if more else said)


def _where(target: deliveries.RolloutTarget, facts: rollouts.Facts) -> str:
    service = facts.service.get(target.service_id)
    node = facts.names.get(target.node_id, target.node_id)
    return f"{service.name if service is not None else target.service_id} on {node}"


def _task(target: deliveries.RolloutTarget) -> TaskId:
    return task_id(target.service_id, target.node_id)


def rollback_steps(
    view: View,
    stored: Stored[deliveries.RolloutRecord],
    reason: str,
    now_s: float,
    request_id: str = "",
) -> list[Step]:
    """Return the steps that begin the rollback of an open rollout; `request_id`: "" if automatic.

    Raises Conflict if the previous state cannot be restored, InvalidReference if the previous spec
    refers to a removed secret.
    """
    rollout = stored.record
    if not can_go_back(rollout):
        raise Conflict(NOTHING_BEFORE)
    if not request_id and _restores_exposed(view, rollout):
        raise Conflict("that would return to a version that an evicted node had")
    after = begin_rollback(rollout, reason, now_s)
    if rollout.what is deliveries.RolloutKind.ROTATE:
        return [Replace(stored, after), *_version_back(view, rollout, now_s, request_id)]
    return _spec_back(view, stored, after, now_s, request_id)


def _restores_exposed(view: View, rollout: deliveries.RolloutRecord) -> bool:
    """Return whether a rollback would give tasks an exposed version that the change took away."""
    if rollout.what is deliveries.RolloutKind.ROTATE:
        secret = view.secrets.get(rollout.secret_id or "")
        return secret is not None and is_exposed(secret.record, rollout.before_version)
    service = view.services.get(rollout.service_id or "")
    if service is None:
        return False
    return bool(_exposed_in(view, spec_before(rollout)) - _exposed_in(view, service.record.spec))


def _exposed_in(view: View, spec: ServiceSpec) -> set[tuple[SecretId, VersionNumber | None]]:
    """Return the exposed versions that a spec's files have."""
    return {
        (reference.secret_id, number)
        for reference in spec.references
        if (secret := view.secrets.get(reference.secret_id)) is not None
        if is_exposed(secret.record, number := rollouts.desired_version(reference, secret.record))
    }


def _version_back(
    view: View, rollout: deliveries.RolloutRecord, now_s: float, request_id: str
) -> list[Step]:
    secret_id = rollout.secret_id
    secret = view.secrets.get(secret_id) if secret_id is not None else None
    if secret is None or secret_id is None or rollout.before_version is None:
        raise Conflict("the secret of this rollout is gone")
    if secret.record.primary.number != rollout.version:
        raise Conflict("another version is primary by now; see `strongroom secret versions`")
    try:
        version = rollback_target(secret.record, rollout.before_version)
    except VersionNotFound as error:
        raise Conflict(error.message) from None
    if reason := rollouts.describe_damaged_value(view, secret.record, version.number):
        raise Conflict(reason)
    back = made_primary(
        secret.record,
        version.number,
        now_s,
        overlap_s=0.0,
        taken_back=True,
        request_id=request_id,
    )
    back = with_primary_replaced(view, secret.record, back, rollout.id)
    # Here and not by `duties.sweep`: the failed version must not be issued any more.
    over = retire_unneeded(view, back, now_s)
    return [Replace(secret, over.record), *value_removals(view, secret_id, over.destroyed)]


def _spec_back(
    view: View,
    stored: Stored[deliveries.RolloutRecord],
    after: deliveries.RolloutRecord,
    now_s: float,
    request_id: str,
) -> list[Step]:
    rollout = stored.record
    service = view.services.get(rollout.service_id) if rollout.service_id is not None else None
    if service is None:
        raise Conflict("the service of this rollout is gone")
    if service.record.spec_number != rollout.spec_number:
        raise Conflict("the service has another spec by now; see `strongroom service inspect`")
    present = service.record.spec
    former = spec_before(rollout)
    if former.labels != present.labels and former.references != present.references:
        raise Conflict("the change gave the service other labels too; update it instead")
    # Labels are rights: a failed change must not give back what an admin took away.
    spec = msgspec.structs.replace(restored_spec(present, former), labels=present.labels)
    for reference in spec.references:
        secret = view.source(reference.secret_id)
        check_usable(reference, secret.record if secret is not None else None)
    back = msgspec.structs.replace(
        service.record,
        spec=spec,
        previous_spec=present,
        spec_number=service.record.spec_number + 1,
        updated_at=now_s,
        request_id=request_id,
    )
    after = msgspec.structs.replace(after, back_spec_number=back.spec_number)
    return [Replace(stored, after), Replace(service, back)]


def spec_before(rollout: deliveries.RolloutRecord) -> ServiceSpec:
    """Return the spec that an update's rollback restores."""
    for earlier in rollout.held_specs:
        if earlier.number == rollout.before_spec_number:
            return earlier.spec
    raise InvariantViolation("a rollout of a service does not keep the spec before it")
