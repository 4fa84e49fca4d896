"""The state machine of one task in a rollout, called a *target*. Pure.

A target's state follows from its agent's reports (begin with `with_current_state`):

    pending | unreachable --its group is released--> released
    released --files in place, and healthy for the monitor time--> done
    released --error, unhealthy, or the policy's timeout is over--> failed
    done     --unhealthy--> failed
    any      --the task is removed or no longer affected--> gone

Each state is computed anew, so a task that recovers leaves `failed`. For a task that is done, only
its health is checked again. During a rollback, `released` leads to `back` instead of `done`.

`progress` derives the state of the whole rollout from these.
"""

from collections.abc import Collection
from typing import Final, NamedTuple

import msgspec

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.rollouts import proofs, rollouts
from strongroom.cluster.control.rules.secrets import version_uptake
from strongroom.cluster.control.rules.services import verdicts
from strongroom.cluster.protocol.errors import InvariantViolation
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import SecretId, ServiceId, TaskId, VersionNumber
from strongroom.cluster.protocol.notices import FAILURE_SENTENCES
from strongroom.cluster.protocol.task_states import Doubt, Failure, NoticeCode
from strongroom.cluster.store.records import deliveries
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import (
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskStatusRecord,
    UpdatePolicy,
    task_id,
)

LONGEST_PROOF_S: Final = 30.0
"""How long a rollout waits, at most, for a restarted program to prove that it works.

Shortly after a restart, the agent reports the program as *unproven*, because it may yet crash. A
suspended process would stay unproven for ever, so the wait needs a limit.
"""


class _Error(NamedTuple):
    failure: Failure | None
    text: str


_NO_ERROR: Final = _Error(None, "")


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
    return proofs.with_mark(rollout, judged, facts, now_s, was_done=was_done)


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
    return NoticeCode.NOT_RUN in status.notice_codes or _judge_health(task, status, facts) is None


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
        error = _describe_missing_files(status)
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
            return _with_state(
                target, state, now_s, _describe_silence(status) if late else _NO_ERROR
            )


def released(target: deliveries.RolloutTarget, now_s: float) -> deliveries.RolloutTarget:
    """Return a copy of `target` in the state `released`, so that its task gets the change."""
    return msgspec.structs.replace(
        target,
        state=deliveries.TargetState.RELEASED,
        at=now_s,
        error="",
        failure=None,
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
        return _with_state(
            target, deliveries.TargetState.FAILED, now_s, _describe_missing_files(status)
        )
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
        return _with_state(
            target, deliveries.TargetState.FAILED, now_s, _describe(Failure.RESTART_FAILED)
        )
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
    secret = facts.secret.get(rollout.secret_id or "") if status.notice_codes else None
    if not isinstance(secret, SecretRecord) or not version_uptake.is_routine(
        secret, rollout.started_at
    ):
        return version_uptake.Uptake.COMPLETE
    return version_uptake.uptake_of(status, has_hook=bool(hook_of(secret)))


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
        return _with_state(waiting, state, now_s, _describe_silence(status) if late else _NO_ERROR)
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
    is_unproven = NoticeCode.UNPROVEN in status.notice_codes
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
        return _with_state(
            waiting, deliveries.TargetState.FAILED, now_s, _describe_missing_files(status)
        )
    state = deliveries.TargetState.FAILED if late else deliveries.TargetState.RELEASED
    return _with_state(waiting, state, now_s, _describe(Failure.NO_FILES) if late else _NO_ERROR)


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


def _describe(failure: Failure) -> _Error:
    return _Error(failure, FAILURE_SENTENCES[failure])


def _describe_missing_files(status: TaskStatusRecord | None) -> _Error:
    if status is not None and status.error:
        return _Error(Failure.FILES_FAILED, status.error)
    return _describe(Failure.NO_FILES)


def _describe_silence(status: TaskStatusRecord) -> _Error:
    """Return the error of a task whose health is unknown at the rollout's timeout."""
    is_restarting = NoticeCode.RESTARTING in status.notice_codes
    return _describe(Failure.STILL_RESTARTING if is_restarting else Failure.NO_HEALTH)


def _describe_ill_health(status: TaskStatusRecord) -> _Error:
    verdict = verdicts.judge(status, None)
    if verdict.doubt is Doubt.RESTART_FAILED:
        return _describe(Failure.RESTART_FAILED)
    return _Error(Failure.UNHEALTHY, verdict.describe(Code.SERVICE_FAILING))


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
    target: deliveries.RolloutTarget,
    state: deliveries.TargetState,
    now_s: float,
    error: _Error = _NO_ERROR,
) -> deliveries.RolloutTarget:
    """Return `target` with a new `state` and `error`.

    The timestamp `at` is set to `now_s` only if the state or the error changes.
    """
    if (state, *error) == (target.state, target.failure, target.error):
        return target
    return msgspec.structs.replace(
        target, state=state, at=now_s, error=error.text, failure=error.failure
    )
