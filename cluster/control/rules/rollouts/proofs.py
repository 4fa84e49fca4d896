"""Records which tasks have yet to be seen working with a secret's new version. Pure.

A rollout can end before its programs have run: a rollback does not wait for them, and no change
waits for a program that is stopped. The last good version must stay all the same. So such a task
is marked with `RolloutTarget.owes_proof` until its agent has no doubt left, also after the rollout
has ended. `secrets.last_good` reads these marks.
"""

import msgspec

from strongroom.cluster.control.rules.rollouts.rollouts import Facts, affects
from strongroom.cluster.control.rules.secrets.version_uptake import owes_restart, reports_failure
from strongroom.cluster.control.rules.services import verdicts
from strongroom.cluster.store.records.deliveries import RolloutRecord, RolloutTarget, TargetState
from strongroom.cluster.store.records.services import task_id


def with_mark(
    rollout: RolloutRecord, target: RolloutTarget, facts: Facts, *, was_done: bool
) -> RolloutTarget:
    """Return `target`, marked if it owes a proof. `was_done` is its state before this step."""
    is_proven = was_done and target.state is TargetState.DONE and not target.owes_proof
    if rollout.before_version is None or is_proven:
        return target
    owes_proof = _owes_proof(rollout, target, facts)
    if owes_proof == target.owes_proof:
        return target
    return msgspec.structs.replace(target, owes_proof=owes_proof, failed_earlier=False)


def is_awaiting(rollout: RolloutRecord) -> bool:
    """Return whether an ended rollout still has tasks that owe a proof."""
    is_of_interest = rollout.before_version is not None and rollout.superseded_by is None
    return is_of_interest and any(target.owes_proof for target in rollout.targets)


def with_proofs(rollout: RolloutRecord, facts: Facts) -> RolloutRecord:
    """Return an ended rollout without the marks of the tasks that work now, or were removed."""
    targets = tuple(
        with_mark(rollout, target, facts, was_done=True) if target.owes_proof else target
        for target in rollout.targets
    )
    return msgspec.structs.replace(rollout, targets=targets)


def _owes_proof(rollout: RolloutRecord, target: RolloutTarget, facts: Facts) -> bool:
    is_marked, is_open = target.owes_proof, rollout.finished_at is None
    task = facts.running.get(task_id(target.service_id, target.node_id))
    if task is None or (not is_open and not affects(rollout, task, facts)):
        return is_marked and facts.may_return(target)
    if is_open and target.state is TargetState.GONE:
        return False
    if (status := facts.status.get(task.id)) is None:
        return is_marked
    if owes_restart(status):
        return True
    if is_open and target.state is not TargetState.DONE:
        return is_marked or reports_failure(status)
    spec = facts.spec_of(task)
    mounted = [file.version for file in status.mounted if file.secret_id == rollout.secret_id]
    if spec is None or rollout.version not in mounted:
        return is_marked
    return verdicts.find_doubt(status.on_change_error, spec.health, status.healthy) is not None
