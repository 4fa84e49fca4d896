"""Records which tasks have yet to be seen working with a secret's new version. Pure.

A rollout can end before its programs have run: a rollback does not wait for them, and no change
waits for a program that is stopped. The last good version must stay all the same. So such a task
is marked with `RolloutTarget.owes_proof` until its agent has no doubt left, also after the rollout
has ended. `secrets.last_good` reads these marks.

A proof can also turn out wrong. A program counts as working after 10 s, but may still crash, for
example when a connection times out. Its task is then marked again.
"""

from typing import Final

import msgspec

from strongroom.cluster.control.rules.rollouts.rollouts import Facts, affects
from strongroom.cluster.control.rules.secrets.conditions import Holding, find_condition
from strongroom.cluster.store.records.deliveries import RolloutRecord, RolloutTarget, TargetState
from strongroom.cluster.store.records.services import task_id

LATE_CRASH_S: Final = 600.0
"""For how long after a task is done its crash counts against the version.

An agent blames a restart for 30 s, but the restart may be slow, and the report late. The limit
excludes restarts of which managers know nothing, such as for a renewed certificate.
"""


def with_mark(
    rollout: RolloutRecord, target: RolloutTarget, facts: Facts, now_s: float, *, was_done: bool
) -> RolloutTarget:
    """Return `target`, marked if it owes a proof. `was_done` is its state before this step."""
    is_proven = was_done and target.state is TargetState.DONE and not target.owes_proof
    if rollout.before_version is None:
        return target
    if is_proven and not _has_crashed_late(rollout, target, facts, now_s):
        return target
    owes_proof = _owes_proof(rollout, target, facts)
    has_crashed = owes_proof and (target.has_crashed or _crashes(rollout, target, facts))
    if (owes_proof, has_crashed) == (target.owes_proof, target.has_crashed):
        return target
    return msgspec.structs.replace(
        target,
        owes_proof=owes_proof,
        has_crashed=has_crashed,
        failed_earlier=owes_proof and target.failed_earlier,
    )


def is_awaiting(rollout: RolloutRecord) -> bool:
    """Return whether an ended rollout still has tasks that owe a proof."""
    return _is_of_interest(rollout) and any(target.owes_proof for target in rollout.targets)


def may_crash_late(rollout: RolloutRecord, now_s: float) -> bool:
    """Return whether a rollout has ended so recently that a crash may count against it."""
    return _is_of_interest(rollout) and now_s < (rollout.finished_at or 0.0) + LATE_CRASH_S


def with_proofs(rollout: RolloutRecord, facts: Facts, now_s: float) -> RolloutRecord:
    """Return an ended rollout in which only the tasks that still owe a proof are marked."""
    targets = tuple(
        with_mark(rollout, target, facts, now_s, was_done=True)
        if target.owes_proof or target.state is TargetState.DONE
        else target
        for target in rollout.targets
    )
    return msgspec.structs.replace(rollout, targets=targets)


def _is_of_interest(rollout: RolloutRecord) -> bool:
    return rollout.before_version is not None and rollout.superseded_by is None


def _crashes(rollout: RolloutRecord, target: RolloutTarget, facts: Facts) -> bool:
    """Return whether a task's agent reports a crash with the rollout's version."""
    status = facts.status.get(task_id(target.service_id, target.node_id))
    if status is None or not status.notice_codes or not find_condition(status).has_crashed:
        return False
    own = (file for file in status.mounted if file.secret_id == rollout.secret_id)
    return any(file.version == rollout.version for file in own)


def _has_crashed_late(
    rollout: RolloutRecord, target: RolloutTarget, facts: Facts, now_s: float
) -> bool:
    """Return whether a task that was done has crashed, with no later change to blame."""
    if now_s >= target.at + LATE_CRASH_S or not _crashes(rollout, target, facts):
        return False
    status = facts.status[task_id(target.service_id, target.node_id)]
    others = (file.since for file in status.mounted if file.secret_id != rollout.secret_id)
    service = facts.service.get(target.service_id)
    return service is not None and max((service.updated_at, *others)) <= target.at


def _owes_proof(rollout: RolloutRecord, target: RolloutTarget, facts: Facts) -> bool:
    is_marked, is_open = target.owes_proof, rollout.finished_at is None
    task = facts.running.get(task_id(target.service_id, target.node_id))
    if task is None or (not is_open and not affects(rollout, task, facts)):
        return is_marked and facts.may_return(target)
    if is_open and target.state is TargetState.GONE:
        return False
    if (status := facts.status.get(task.id)) is None:
        return is_marked
    spec = facts.spec_of(task)
    condition = find_condition(status, spec.health if spec is not None else None)
    if Holding.NOT_RESTARTED in condition.holds_old:
        return True
    if is_open and target.state is not TargetState.DONE:
        return is_marked or condition.fails
    mounted = [file.version for file in status.mounted if file.secret_id == rollout.secret_id]
    if spec is None or rollout.version not in mounted:
        return is_marked
    return not condition.works
