"""The state machine of a rollout: which tasks get the change next, and when it stops. Pure.

A wrong password that reached every task at once would stop the whole service. So a rollout
*releases* its change, a new version of a secret or a new spec of a service, to one group of tasks
at a time: first to the canaries, then to groups whose size the update policy sets. The next group
follows only when every released task has succeeded or failed. A rollout without an update policy
releases the change to all tasks at once.

There are two state machines. The first is for each affected task, called a *target*. A target's
state follows from its agent's reports (`with_current_state`):

    pending | unreachable --its group is released--> released
    released --files in place, and healthy for the monitor time--> done
    released --error, unhealthy, or the policy's timeout is over--> failed
    done     --unhealthy--> failed
    any      --the task is removed or no longer affected--> gone

Each state is computed anew, so a task that recovers leaves `failed`. For a task that is done, only
its health is checked again. During a rollback, `released` leads to `back` instead of `done`.

The second is for the whole rollout, and is driven by the targets' states (begin with `step`):

    running --the group is complete and its delay over--> running, next group released
            --a task fails--> paused | rolling_back | running (by its policy)
            --all tasks are complete--> finished | failed
    paused  --all tasks succeed after all--> finished
    rolling_back --all tasks are rolled back or abandoned--> rolled_back | failed

All state is in the rollout's record, so any manager can continue. There are three special cases:

- A program might not use a delivered file yet. So a rotation that is not urgent also waits for
  the program's restart or notification (`version_uptake`). A rollout without a policy is paused
  for as long as a restarted program fails.
- A secret's owner can decide that only their own services may block its rollout (`ownership`). All
  other services are then *followers*. They get the change last and all at once. Their health is
  ignored, and their failure does not stop the rollout.
- After a restore, a node that has not returned yet is *awaited* (`recovery.restored`). The rollout
  waits for such a node without a timeout, whereas it skips a node that is merely down.

`rollbacks` has the writes that restore the previous version or spec.
Source: docs/how-to/grow.md#how-a-rollout-proceeds.
"""

from collections.abc import Collection, Iterable
from typing import Final

import msgspec

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.rollouts import proofs, rollouts
from strongroom.cluster.control.rules.rotations.rotation import awaits_proof
from strongroom.cluster.control.rules.secrets import version_uptake
from strongroom.cluster.control.rules.secrets.ownership import describe_overruling
from strongroom.cluster.control.rules.services import verdicts
from strongroom.cluster.protocol.errors import InvariantViolation
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import SecretId, ServiceId, TaskId, VersionNumber
from strongroom.cluster.protocol.notices import (
    NOT_RUN,
    RESTART_FAILED,
    RESTARTING,
    UNPROVEN,
    parts_of,
)
from strongroom.cluster.protocol.task_states import Doubt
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

# The state of one target.

NO_FILES: Final = "its files are not in place"
NO_HEALTH: Final = "its health check gave no answer"
NOTHING_BEFORE: Final = "there is nothing before this change to go back to"
"""The error message for rolling back a rollout that has no previous version or spec."""
LONGEST_PROOF_S: Final = 30.0
"""How long a rollout waits, at most, for a restarted program to prove that it works.

Shortly after a restart, the agent reports the program as *unproven*, because it may yet crash. A
suspended process would stay unproven for ever, so the wait needs a limit.
"""
PATIENCE_CHECK_S: Final = 1.0
"""How often a rollout checks whether it has waited too long for a program's restart.

Only rollouts without an update policy poll like this. They have no single deadline, because each
service has its own timeout (`patience_s`).
"""


def with_current_state(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    facts: rollouts.Facts,
    now_s: float,
    followers: Collection[ServiceId] = (),
) -> deliveries.RolloutTarget:
    """Return `target` with its state updated from the latest report of its task's agent.

    `followers` holds the ids of services whose health is ignored. Their tasks only need to receive
    the files.
    """
    judged = _judge_target(rollout, target, facts, now_s, followers)
    if target.service_id in followers:
        return judged
    was_done = target.state is deliveries.TargetState.DONE
    return proofs.with_mark(rollout, judged, facts, was_done=was_done)


def _judge_target(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    facts: rollouts.Facts,
    now_s: float,
    followers: Collection[ServiceId],
) -> deliveries.RolloutTarget:
    task = facts.running.get(task_id(target.service_id, target.node_id))
    if task is None or not rollouts.affects(rollout, task, facts):
        # A crash is not repaired by the move of its task away from a node that is down.
        has_crashed = rollout.policy is None and version_uptake.has_failed_program(target)
        stays = has_crashed and task is None and facts.may_return(target)
        return target if stays else _with_state(target, deliveries.TargetState.GONE, now_s)
    if target.released_at is None:
        ready = target.node_id in facts.ready
        return _with_state(
            target,
            deliveries.TargetState.PENDING if ready else deliveries.TargetState.UNREACHABLE,
            now_s,
        )
    if rollout.policy is None:
        judged = _judge_files(rollout, target, task, facts, now_s)
        if target.service_id in followers:
            return judged
        if judged.state is not deliveries.TargetState.DONE:
            # Files that are missing again, as after a reboot, do not clear a program's failure.
            return target if version_uptake.has_failed_program(target) else judged
        return _judge_programs(rollout, target, task, facts, now_s)
    if target.service_id in followers:
        return _judge_follower(rollout, target, task, facts, now_s)
    if _stays_failed(rollout, target, task, facts):
        return target
    return _judge_with_policy(rollout, target, task, facts, now_s)


def _stays_failed(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
) -> bool:
    """Return whether a task has failed with a new version, and has only fallen silent since."""
    if rollout.secret_id is None or not version_uptake.has_failed(target):
        return False
    status = facts.status.get(task.id)
    if status is None or not _has_change(rollout, task, status, facts):
        return True
    return NOT_RUN in parts_of(status.on_change_error) or _judge_health(task, status, facts) is None


def with_rollback_state(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    """Return `target` with its state updated from its agent's report, during a rollback."""
    if target.state in {deliveries.TargetState.BACK, deliveries.TargetState.GONE}:
        return target
    task = facts.running.get(task_id(target.service_id, target.node_id))
    if task is None or not rollouts.affects(rollout, task, facts):
        return _with_state(target, deliveries.TargetState.GONE, now_s)
    status = facts.status.get(TaskId(task.id))
    late = _is_late(rollout, target, facts, now_s)
    if status is None or not _is_back(rollout, task, status, facts):
        if not late:
            return _with_state(target, deliveries.TargetState.RELEASED, now_s)
        ready = target.node_id in facts.ready
        error = status.error if status is not None and status.error else NO_FILES
        return _with_state(
            target,
            deliveries.TargetState.FAILED if ready else deliveries.TargetState.UNREACHABLE,
            now_s,
            error,
        )
    match _judge_health(task, status, facts):
        case True:
            return _with_state(target, deliveries.TargetState.BACK, now_s)
        case False:
            return _with_state(
                target, deliveries.TargetState.FAILED, now_s, _describe_ill_health(status)
            )
        case None:
            state = deliveries.TargetState.FAILED if late else deliveries.TargetState.RELEASED
            return _with_state(target, state, now_s, _describe_silence(status) if late else "")


def released(target: deliveries.RolloutTarget, now_s: float) -> deliveries.RolloutTarget:
    """Return a copy of `target` in the state `released`, so that its task gets the change."""
    return msgspec.structs.replace(
        target,
        state=deliveries.TargetState.RELEASED,
        at=now_s,
        error="",
        released_at=now_s,
        healthy_since=None,
    )


def _judge_files(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    """Update a target's state according to whether its task has the new files.

    Returns the updated target. This is for rollouts without an update policy, so there is no
    timeout.
    """
    status = facts.status.get(TaskId(task.id))
    if status is None:
        return _with_state(target, deliveries.TargetState.RELEASED, now_s)
    if _has_change(rollout, task, status, facts):
        return _with_state(target, deliveries.TargetState.DONE, now_s)
    if status.error:
        return _with_state(target, deliveries.TargetState.FAILED, now_s, status.error)
    return _with_state(target, deliveries.TargetState.RELEASED, now_s)


def _judge_programs(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    """Return `target` with its state updated by whether its programs use the new files.

    Call this once the files are in place, and only for a rollout without an update policy.

    The rollout waits for the programs to be restarted or notified. A failed restart makes the
    target fail. Otherwise the target is done when the wait ends, even by a timeout.
    `target.healthy_since` is reused to store the start of the wait.
    """
    uptake = _find_routine_uptake(rollout, facts.status[task.id], facts)
    if uptake is version_uptake.Uptake.COMPLETE or (spec := facts.spec_of(task)) is None:
        return _with_state(target, deliveries.TargetState.DONE, now_s)
    since = now_s if target.healthy_since is None else target.healthy_since
    is_late = now_s - since >= (rollout.patience_s or spec.update.patience_s)
    # A node that is down can keep the rollout open for long. A task that is done must not fail
    # because of a restart that a later change caused meanwhile.
    if target.state is deliveries.TargetState.DONE:
        # A node that is down keeps the rollout open, also during the restarts of later changes.
        is_own_restart = target.healthy_since is not None and not is_late
        if not (is_own_restart and uptake is version_uptake.Uptake.FAILED):
            return target
    target = msgspec.structs.replace(target, healthy_since=since)
    # A program that has failed is restarted again and again. Its target stays failed during these
    # attempts.
    is_trying_again = (
        version_uptake.has_failed_program(target) and uptake is not version_uptake.Uptake.NOTIFYING
    )
    if uptake is version_uptake.Uptake.FAILED or is_trying_again:
        return _with_state(target, deliveries.TargetState.FAILED, now_s, RESTART_FAILED)
    is_over = is_late or uptake is version_uptake.Uptake.NOT_RUN
    return _with_state(
        target, deliveries.TargetState.DONE if is_over else deliveries.TargetState.RELEASED, now_s
    )


def _find_routine_uptake(
    rollout: deliveries.RolloutRecord, status: TaskStatusRecord, facts: rollouts.Facts
) -> version_uptake.Uptake:
    """Return the progress of a task's programs in switching to a new secret version.

    Only a routine rotation waits for the programs. So the result is always `COMPLETE` for an urgent
    rotation, a rollback or a service update.
    """
    secret = facts.secret.get(rollout.secret_id or "") if status.on_change_error else None
    if not isinstance(secret, SecretRecord) or not version_uptake.is_routine(
        secret, rollout.started_at
    ):
        return version_uptake.Uptake.COMPLETE
    return version_uptake.uptake_of(status.on_change_error, has_hook=bool(hook_of(secret)))


def _judge_follower(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    """Return `target` with its state updated, for the task of a follower.

    A follower is a service that is not allowed to block the rollout. Its task is done as soon as it
    has the new files, whatever its health.
    """
    status = facts.status.get(TaskId(task.id))
    if status is not None and _has_change(rollout, task, status, facts):
        return _with_state(target, deliveries.TargetState.DONE, now_s)
    return _judge_missing_files(target, status, now_s, late=_is_late(rollout, target, facts, now_s))


def _judge_with_policy(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    task: TaskRecord,
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutTarget:
    """Return `target` with its state updated, for a rollout that has an update policy.

    The target is done once it has the new files and has stayed healthy for the policy's
    `monitor_s`.
    """
    status = facts.status.get(TaskId(task.id))
    in_place = status is not None and _has_change(rollout, task, status, facts)
    # Before the next test, because a task that is done can still fail by its health.
    if status is not None and in_place and _judge_health(task, status, facts) is False:
        return _with_state(
            target, deliveries.TargetState.FAILED, now_s, _describe_ill_health(status)
        )
    if target.state is deliveries.TargetState.DONE:
        return target
    late = _is_late(rollout, target, facts, now_s)
    if status is None or not in_place:
        return _judge_missing_files(target, status, now_s, late=late)
    # The monitor time counts unbroken health, so it begins again after a gap.
    if _judge_health(task, status, facts) is None:
        waiting = msgspec.structs.replace(target, healthy_since=None)
        state = deliveries.TargetState.FAILED if late else deliveries.TargetState.RELEASED
        return _with_state(waiting, state, now_s, _describe_silence(status) if late else "")
    since = target.healthy_since if target.healthy_since is not None else now_s
    watched = msgspec.structs.replace(target, healthy_since=since)
    has_passed = now_s - since >= max(
        _require_policy(rollout).monitor_s, _proof_time_s(task, status, facts)
    )
    if not late and _find_routine_uptake(rollout, status, facts) is version_uptake.Uptake.NOTIFYING:
        has_passed = False
    return _with_state(
        watched,
        deliveries.TargetState.DONE if has_passed else deliveries.TargetState.RELEASED,
        now_s,
    )


def _proof_time_s(task: TaskRecord, status: TaskStatusRecord, facts: rollouts.Facts) -> float:
    """Return how long a restarted program must keep running to prove that it works.

    This is `LONGEST_PROOF_S` if the agent reports the restart as too recent to judge (`UNPROVEN`).
    Otherwise it is 0. A service with a health check always gets 0, because the check decides
    about the next group. For a process check, see `awaits_only_proof`.
    """
    spec = facts.spec_of(task)
    is_checked = spec is not None and spec.health is not None
    is_unproven = UNPROVEN in parts_of(status.on_change_error)
    return LONGEST_PROOF_S if is_unproven and not is_checked else 0.0


def _judge_missing_files(
    target: deliveries.RolloutTarget, status: TaskStatusRecord | None, now_s: float, *, late: bool
) -> deliveries.RolloutTarget:
    """Return `target` with its state updated, given that its task lacks the new files.

    The target fails if its agent has reported an error, or if the timeout has passed (`late`).
    """
    waiting = msgspec.structs.replace(target, healthy_since=None)
    released_at = target.released_at or 0.0
    # An error from before the release concerns the previous change.
    if status is not None and status.error and (late or status.at >= released_at):
        return _with_state(waiting, deliveries.TargetState.FAILED, now_s, status.error)
    state = deliveries.TargetState.FAILED if late else deliveries.TargetState.RELEASED
    return _with_state(waiting, state, now_s, NO_FILES if late else "")


def _is_late(
    rollout: deliveries.RolloutRecord,
    target: deliveries.RolloutTarget,
    facts: rollouts.Facts,
    now_s: float,
) -> bool:
    """Return whether a task has run out of time to apply the change that it was sent.

    After a restore, the timeout starts again when the target's node reconnects.
    """
    since_s = max(target.released_at or now_s, facts.returned_at(target))
    return now_s - since_s >= _require_policy(rollout).patience_s and not facts.is_awaited(
        target.node_id
    )


def _require_policy(rollout: deliveries.RolloutRecord) -> UpdatePolicy:
    if rollout.policy is None:
        raise InvariantViolation("a rollout without a policy has no steps to time")
    return rollout.policy


def _judge_health(task: TaskRecord, status: TaskStatusRecord, facts: rollouts.Facts) -> bool | None:
    """Return whether a task is healthy, or None if that is not known yet.

    The result is None while the task's program is restarting, and False if the restart failed.
    Otherwise a task without a health check counts as healthy.
    """
    spec = facts.spec_of(task)
    check = spec.health if spec is not None else None
    match verdicts.judge(status, check).doubt:
        case Doubt.RESTARTING:
            return None
        case Doubt.RESTART_FAILED:
            return False
        case _:
            return True if check is None else status.healthy


def _describe_silence(status: TaskStatusRecord) -> str:
    """Return the error message for a task whose health is unknown at the rollout's timeout."""
    return RESTARTING if RESTARTING in parts_of(status.on_change_error) else NO_HEALTH


def _describe_ill_health(status: TaskStatusRecord) -> str:
    verdict = verdicts.judge(status, None)
    has_crashed = verdict.doubt is Doubt.RESTART_FAILED
    return RESTART_FAILED if has_crashed else verdict.describe(Code.SERVICE_FAILING)


def _has_change(
    rollout: deliveries.RolloutRecord,
    task: TaskRecord,
    status: TaskStatusRecord,
    facts: rollouts.Facts,
) -> bool:
    """Return whether a task's `status` shows that it has the rollout's new version or spec."""
    if status.error:
        return False
    if rollout.what is deliveries.RolloutKind.ROTATE:
        return _has_version(status, facts.spec_of(task), rollout.secret_id, rollout.version)
    return _has_spec(task, status, facts, rollout.spec_number or 0)


def _is_back(
    rollout: deliveries.RolloutRecord,
    task: TaskRecord,
    status: TaskStatusRecord,
    facts: rollouts.Facts,
) -> bool:
    """Return whether a task's `status` shows that it has been rolled back."""
    if status.error:
        return False
    if rollout.what is deliveries.RolloutKind.ROTATE:
        return _has_version(status, facts.spec_of(task), rollout.secret_id, rollout.before_version)
    return _has_spec(task, status, facts, rollout.back_spec_number or 0)


def _has_version(
    status: TaskStatusRecord,
    spec: ServiceSpec | None,
    secret_id: SecretId | None,
    version: VersionNumber | None,
) -> bool:
    """Return whether a task's `status` shows `version` as its current version of the secret."""
    mounted = [file.version for file in status.mounted if file.secret_id == secret_id]
    if version is None or version not in mounted:
        return False
    references = [ref for ref in (spec.references if spec else ()) if ref.secret_id == secret_id]
    if not any(ref.previous for ref in references):
        return True
    # A service with `previous` has two versions. Before a rollback arrives, the wanted one is there
    # already, but only as `NAME.previous`. So no later one may be left, unless it is pinned.
    return max(mounted) <= max(ref.version or version for ref in references)


def _has_spec(
    task: TaskRecord, status: TaskStatusRecord, facts: rollouts.Facts, number: int
) -> bool:
    """Return whether a task has spec `number` or later, and all secret versions that it needs."""
    service = facts.service.get(task.service_id)
    mounted: set[tuple[SecretId, VersionNumber | None]] = {
        (file.secret_id, file.version) for file in status.mounted
    }
    return (
        service is not None
        and status.spec_number >= number
        and _list_wanted_versions(service, task, facts) <= mounted
    )


def _list_wanted_versions(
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


def _with_state(
    target: deliveries.RolloutTarget, state: deliveries.TargetState, now_s: float, error: str = ""
) -> deliveries.RolloutTarget:
    """Return `target` with a new `state` and `error`.

    The timestamp `at` is set to `now_s` only if the state or the error changes.
    """
    if (state, error) == (target.state, target.error):
        return target
    return msgspec.structs.replace(target, state=state, at=now_s, error=error)


# The state of the whole rollout.

_OVER: Final = frozenset({deliveries.TargetState.DONE, deliveries.TargetState.GONE})
_NAMED: Final = 3
"""The maximum number of tasks named in a rollout's failure message.

The errors of the other tasks are still stored in `RolloutTarget.error`.
"""


def step(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> deliveries.RolloutRecord:
    """Advance an unfinished rollout by one step, and return its updated record.

    The state of each task is updated first. The rollout then stops, waits, or sends the change to
    the next group of tasks. If the new state is `rolling_back`, the caller must restore the
    previous version or spec in the same transaction (`rollbacks.begin`).
    """
    if rollout.state is deliveries.RolloutState.ROLLING_BACK:
        return _advance_rollback(rollout, facts, now_s)
    rollout = msgspec.structs.replace(rollout, targets=_add_new_targets(rollout, facts, now_s))
    followers = facts.followers(rollout)
    targets = tuple(
        with_current_state(rollout, target, facts, now_s, followers) for target in rollout.targets
    )
    rollout = msgspec.structs.replace(rollout, targets=targets)
    own = [target for target in targets if target.service_id not in followers]
    if rollout.policy is None:
        rollout = _pause_while_programs_fail(rollout, facts)
    # Neither of these releases another group, but both end once their targets have succeeded.
    if rollout.policy is None or rollout.state is deliveries.RolloutState.PAUSED:
        return _finish_if_complete(rollout, facts, followers, now_s)
    failed = [target for target in own if target.state is deliveries.TargetState.FAILED]
    if failed and rollout.policy.on_failure is not FailureAction.CONTINUE:
        return _pause_or_roll_back(
            rollout, rollout.policy, _explain_stop(rollout, failed, facts), now_s
        )
    if any(target.state is deliveries.TargetState.RELEASED for target in own):
        # A group is in progress, and the delay before the next one counts from its end.
        return msgspec.structs.replace(rollout, rested_since=None)
    return _release_next_group(rollout, rollout.policy, own, facts, now_s)


def begin_rollback(
    rollout: deliveries.RolloutRecord, reason: str, now_s: float
) -> deliveries.RolloutRecord:
    """Return a copy of `rollout` in the state `rolling_back`.

    Tasks that never got the change are marked as rolled back immediately.
    """

    def turn_back(target: deliveries.RolloutTarget) -> deliveries.RolloutTarget:
        if target.state is deliveries.TargetState.GONE:
            return target
        # A target with `before` has the change of a rollout that this one replaced, so it must go
        # back too.
        if target.released_at is None and target.before is None:
            return msgspec.structs.replace(
                target, state=deliveries.TargetState.BACK, at=now_s, error=""
            )
        return released(target, now_s)

    return msgspec.structs.replace(
        rollout,
        state=deliveries.RolloutState.ROLLING_BACK,
        reason=reason,
        targets=tuple(turn_back(target) for target in rollout.targets),
        rested_since=None,
    )


def can_go_back(rollout: deliveries.RolloutRecord) -> bool:
    """Return whether there is a previous version or spec to restore."""
    return rollout.before_version is not None or rollout.before_spec_number is not None


def newest_s(rollout: deliveries.RolloutRecord) -> float | None:
    """Return the Unix time at which the rollout last started a timer, or None if it never did.

    A timer starts when a task is sent the change, when a task becomes healthy, and when a group
    finishes.
    """
    moments = [rollout.rested_since]
    for target in rollout.targets:
        moments += [target.released_at, target.healthy_since]
    return max((moment for moment in moments if moment is not None), default=None)


def due_s(rollout: deliveries.RolloutRecord, now_s: float) -> float | None:
    """Return the Unix time at which the rollout's next timeout or delay expires.

    Returns None if the rollout has ended, or if only an agent's report can advance it.
    """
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
    if has_released_all(rollout):
        starts = (target.healthy_since for target in rollout.targets)
        moments += [since + LONGEST_PROOF_S for since in starts if since is not None]
    return min((moment for moment in moments if moment > now_s), default=None)


def _release_next_group(
    rollout: deliveries.RolloutRecord,
    policy: UpdatePolicy,
    own: list[deliveries.RolloutTarget],
    facts: rollouts.Facts,
    now_s: float,
) -> deliveries.RolloutRecord:
    """Return `rollout` with the change released to the next group of tasks, if that is due.

    Call this only when the previous group has finished. `own` holds the targets whose services can
    block the rollout. The canaries go first, then the rest of `own` in groups. All other targets
    (the followers) go last.
    """
    started = [
        target
        for target in own
        if target.released_at is not None and target.state is not deliveries.TargetState.GONE
    ]
    waiting = [target for target in own if target.state is deliveries.TargetState.PENDING]
    unreachable = (target for target in own if target.state is deliveries.TargetState.UNREACHABLE)
    down = [target for target in unreachable if not facts.is_awaited(target.node_id)]
    if not rollout.canary_passed:
        lacking = policy.canary - len(started)
        # A canary must report, so nodes that are down are chosen last.
        canaries = [*waiting, *down][: max(lacking, 0)]
        if canaries:
            return _release_group(rollout, canaries, now_s)
        # There is no task that could be a canary.
        if not started:
            return (
                rollout
                if _has_awaited_node(own, facts)
                else _release_followers(rollout, facts, now_s)
            )
        rollout = msgspec.structs.replace(rollout, canary_passed=True)
    rested_since = now_s if rollout.rested_since is None else rollout.rested_since
    rollout = msgspec.structs.replace(rollout, rested_since=rested_since)
    if not waiting:
        return (
            rollout if _has_awaited_node(own, facts) else _release_followers(rollout, facts, now_s)
        )
    if started and now_s - rested_since < policy.delay_s:
        return rollout
    return _release_group(rollout, waiting[: policy.parallelism or None], now_s)


def _has_awaited_node(targets: Iterable[deliveries.RolloutTarget], facts: rollouts.Facts) -> bool:
    """Return whether any of `targets` waits for its node to reconnect after a restore."""
    return any(
        target.state is deliveries.TargetState.UNREACHABLE and facts.is_awaited(target.node_id)
        for target in targets
    )


def _release_followers(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> deliveries.RolloutRecord:
    """Run the last stage of a rollout, in which all followers get the change at once.

    Followers are the services that are not allowed to block the rollout. Once each of
    their tasks has succeeded or failed, the rollout can end. Returns the updated rollout.
    """
    if waiting := [
        target for target in rollout.targets if target.state is deliveries.TargetState.PENDING
    ]:
        return _release_group(rollout, waiting, now_s)
    if any(target.state is deliveries.TargetState.RELEASED for target in rollout.targets):
        return rollout
    return _finish(rollout, facts, now_s)


def _release_group(
    rollout: deliveries.RolloutRecord, group: Iterable[deliveries.RolloutTarget], now_s: float
) -> deliveries.RolloutRecord:
    chosen = {_task_id_of(target) for target in group}
    targets = tuple(
        released(target, now_s) if _task_id_of(target) in chosen else target
        for target in rollout.targets
    )
    return msgspec.structs.replace(rollout, targets=targets, rested_since=None)


def _finish(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> deliveries.RolloutRecord:
    """Mark a rollout as finished or failed after its last group, and return it.

    A rollout normally does not wait for nodes that are down. But it is returned unchanged in these
    cases:

    - All of its nodes are down, so no task has tested the change.
    - One of its nodes has yet to reconnect after a restore.
    - Some tasks of the updated service have yet to be placed.
    - A restarted program may still crash (`awaits_only_proof`).
    """
    left_behind = [
        target for target in rollout.targets if target.state is deliveries.TargetState.UNREACHABLE
    ]
    failed = [target for target in rollout.targets if target.state is deliveries.TargetState.FAILED]
    done = any(target.state is deliveries.TargetState.DONE for target in rollout.targets)
    if (
        _has_awaited_node(left_behind, facts)
        or not _is_fully_placed(rollout, facts)
        or (left_behind and not done and not failed)
        or awaits_only_proof(rollout, facts, now_s)
    ):
        return rollout
    reasons = [_describe_failures(failed, facts)] if failed else []
    reasons += [f"left behind: {_name_targets(left_behind, facts)}"] if left_behind else []
    state = deliveries.RolloutState.FAILED if failed else deliveries.RolloutState.FINISHED
    return msgspec.structs.replace(
        rollout, state=state, reason="; ".join(reasons), finished_at=now_s
    )


def awaits_only_proof(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> bool:
    """Return whether a routine rotation is delivered, but a process check is its only proof.

    The end of the rollout lets a hook revoke the old value, so it must wait for the program.
    """
    if not has_released_all(rollout):
        return False
    secret = facts.secret.get(rollout.secret_id or "")
    if not isinstance(secret, SecretRecord) or not version_uptake.is_routine(
        secret, rollout.started_at
    ):
        return False
    return any(
        awaits_proof(target, facts.status.get(task.id), facts.spec_of(task))
        for target in rollout.targets
        if now_s < (target.healthy_since or 0.0) + LONGEST_PROOF_S
        if (task := facts.running.get(_task_id_of(target))) is not None
    )


def has_released_all(rollout: deliveries.RolloutRecord) -> bool:
    """Return whether a rotation with an update policy is past its last group."""
    if rollout.policy is None or rollout.secret_id is None:
        return False
    waiting = {deliveries.TargetState.PENDING, deliveries.TargetState.RELEASED}
    return not any(target.state in waiting for target in reversed(rollout.targets))


def _explain_stop(
    rollout: deliveries.RolloutRecord, failed: list[deliveries.RolloutTarget], facts: rollouts.Facts
) -> str:
    """Return a message that names the tasks in `failed` as the reason why a rollout stopped.

    If none of these tasks belongs to the secret's owner, the message also tells the owner how to
    proceed anyway.
    """
    reason = _describe_failures(failed, facts)
    secret = facts.secret.get(rollout.secret_id or "")
    if facts.ownership is None or not isinstance(secret, SecretRecord):
        return reason
    services = {target.service_id for target in failed}
    if facts.ownership.foreign(secret, services) != services:
        return reason
    return f"{reason}; {describe_overruling(secret.name)}"


def _pause_while_programs_fail(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts
) -> deliveries.RolloutRecord:
    """Return `rollout` as paused if a restarted program is failing, and otherwise as running.

    This is for rollouts without an update policy.
    """
    failed = [target for target in rollout.targets if version_uptake.has_failed_program(target)]
    state = deliveries.RolloutState.PAUSED if failed else deliveries.RolloutState.RUNNING
    if state is rollout.state:
        return rollout
    reason = _explain_stop(rollout, failed, facts) if failed else ""
    return msgspec.structs.replace(rollout, state=state, reason=reason)


def _pause_or_roll_back(
    rollout: deliveries.RolloutRecord, policy: UpdatePolicy, reason: str, now_s: float
) -> deliveries.RolloutRecord:
    if policy.on_failure is FailureAction.ROLLBACK and can_go_back(rollout):
        return begin_rollback(rollout, reason, now_s)
    return msgspec.structs.replace(rollout, state=deliveries.RolloutState.PAUSED, reason=reason)


def _advance_rollback(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> deliveries.RolloutRecord:
    """Update the task states of a rollback, and end the rollback if no task is in progress."""
    targets = tuple(
        with_rollback_state(rollout, target, facts, now_s) for target in rollout.targets
    )
    rollout = msgspec.structs.replace(rollout, targets=targets)
    if any(target.state is deliveries.TargetState.RELEASED for target in targets):
        return rollout
    failed = [target for target in targets if target.state is deliveries.TargetState.FAILED]
    not_back = [target for target in targets if target.state is deliveries.TargetState.UNREACHABLE]
    reason = rollout.reason
    if failed:
        reason = f"{reason}; the way back failed: {_describe_failures(failed, facts)}"
    if not_back:
        reason = f"{reason}; not back yet: {_name_targets(not_back, facts)}"
    state = deliveries.RolloutState.FAILED if failed else deliveries.RolloutState.ROLLED_BACK
    return msgspec.structs.replace(rollout, state=state, reason=reason, finished_at=now_s)


def _finish_if_complete(
    rollout: deliveries.RolloutRecord,
    facts: rollouts.Facts,
    followers: Collection[ServiceId],
    now_s: float,
) -> deliveries.RolloutRecord:
    """End `rollout` if it has nothing left to wait for, and return it.

    It ends as `finished` once all tasks are placed and have succeeded. Removed tasks do not count.

    The services in `followers` are not allowed to block the rollout. If only their tasks have
    failed, the rollout still ends, but as `failed`.
    """
    remaining = [target for target in rollout.targets if target.state not in _OVER]
    if not all(
        target.state is deliveries.TargetState.FAILED and target.service_id in followers
        for target in remaining
    ):
        return rollout
    if not _is_fully_placed(rollout, facts) or awaits_only_proof(rollout, facts, now_s):
        return rollout
    state = deliveries.RolloutState.FAILED if remaining else deliveries.RolloutState.FINISHED
    return msgspec.structs.replace(
        rollout, state=state, reason=_describe_failures(remaining, facts), finished_at=now_s
    )


def _add_new_targets(
    rollout: deliveries.RolloutRecord, facts: rollouts.Facts, now_s: float
) -> tuple[deliveries.RolloutTarget, ...]:
    """Return the rollout's targets, plus a new target for each task created since it began."""
    # Such a rotation keeps no task at the old version, so a new task has the new one anyway.
    if rollout.what is deliveries.RolloutKind.ROTATE and not is_holding(rollout):
        return rollout.targets
    known = {_task_id_of(target) for target in rollout.targets}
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


def _is_fully_placed(rollout: deliveries.RolloutRecord, facts: rollouts.Facts) -> bool:
    """Return whether placement has created all tasks of the service that `rollout` updates.

    Always True for the rollout of a secret version.
    """
    if rollout.what is deliveries.RolloutKind.ROTATE or rollout.service_id not in facts.service:
        return True
    return rollout.service_id in facts.fully_placed


def _describe_failures(failed: list[deliveries.RolloutTarget], facts: rollouts.Facts) -> str:
    named = [f"{_name_target(target, facts)}: {target.error}" for target in failed[:_NAMED]]
    more = len(failed) - len(named)
    return "; ".join([*named, f"and {more} more"] if more else named)


def _name_targets(targets: list[deliveries.RolloutTarget], facts: rollouts.Facts) -> str:
    named = [_name_target(target, facts) for target in targets[:_NAMED]]
    more = len(targets) - len(named)
    return ", ".join([*named, f"and {more} more"] if more else named)


def _name_target(target: deliveries.RolloutTarget, facts: rollouts.Facts) -> str:
    service = facts.service.get(target.service_id)
    node = facts.names.get(target.node_id, target.node_id)
    return f"{service.name if service is not None else target.service_id} on {node}"


def _task_id_of(target: deliveries.RolloutTarget) -> TaskId:
    return task_id(target.service_id, target.node_id)
