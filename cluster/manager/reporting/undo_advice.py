"""Pure functions that choose the rollback that `strongroom status` suggests for a service.

A service's files change when the service is updated or one of its secrets is rotated. The two types
of change have different rollback commands, and the wrong command does harm. For example, after a
bad rotation, `service rollback` leaves the bad value in place, and may remove the health check that
detected the problem.

`outcomes.find_suspect` therefore picks the rollout that most likely caused the problem, and
`propose_undo` returns the command that undoes that rollout. When in doubt, no command is suggested.
"""

from strongroom.cluster.control.rules.findings import fix
from strongroom.cluster.control.rules.rollouts import outcomes, rollbacks
from strongroom.cluster.control.rules.services.verdicts import judge_task
from strongroom.cluster.protocol.api.status import Fix
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.protocol.machine_fixes import fix_on
from strongroom.cluster.protocol.task_states import Doubt, Failure, State
from strongroom.cluster.store.records.deliveries import RolloutRecord, RolloutState
from strongroom.cluster.store.records.services import ServiceRecord, SpecResult
from strongroom.cluster.store.view import View


def propose_undo(view: View, rollout: RolloutRecord) -> Fix | None:
    """Return the command that undoes `rollout`, or None if there is no safe command.

    There is also none for a rollout that has already been undone or superseded.
    """
    undo = (_undo_update if rollout.secret_id is None else _undo_rotation)(view, rollout)
    if undo is not None:
        undo["command"] = " ".join([undo["command"], *list_rollback_flags(view, rollout)])
    return undo


def list_rollback_flags(view: View, rollout: RolloutRecord) -> list[str]:
    """Return `--detach` if a rollback would wait in vain for a program that a person must start."""
    failed = view.services.intact(outcomes.list_failed_services(rollout))
    return ["--detach"] if any(_list_stopped(view, stored.record) for stored in failed) else []


def propose_start(view: View, service: ServiceRecord, max_nodes: int) -> list[Fix]:
    """Return the command that starts a service's program where it has ended, if it has."""
    nodes = _list_stopped(view, service)[:max_nodes]
    start = f"strongroom-agent exec --service {service.name} -- PROGRAM"
    return [fix_on("node", nodes, "Start its program again, as in", start)] if nodes else []


def _list_stopped(view: View, service: ServiceRecord) -> list[str]:
    """Return the nodes on which a service's program has ended, and no new file would start it.

    Under `exec --restart-on-change`, such a task has the state `restart_failed` instead.
    """
    if service.spec.health is None or not service.spec.health.process:
        return []
    tasks = (stored.record for stored in view.tasks_of_service(ServiceId(service.id)))
    stopped = (task for task in tasks if judge_task(view, task).state is State.UNHEALTHY)
    nodes = view.nodes.intact(frozenset(task.node_id for task in stopped))
    return sorted(node.record.name for node in nodes)


def propose_new_value(view: View, rollout: RolloutRecord) -> Fix | None:
    """Return the command that goes forward from a change with which programs fail, or None."""
    # A rollback has no last good version, so only the crash shows that it has failed.
    if outcomes.find_failure_start(view, rollout) is None and not _has_crashed(view, rollout):
        return None
    when = f"If the value of secret {rollout.name} is wrong, replace it"
    if (secret := view.secrets.get_intact(rollout.secret_id or "")) is None:
        when = "There is no safe way back from its last change. If a file is wrong, replace it"
    elif (primary := secret.record.primary).number < max(v.number for v in secret.record.versions):
        when = f"The rollback to version {primary.number} has not helped. {when}"
    return {"when": when, "command": outcomes.propose_new_value(view, rollout)}


def _has_crashed(view: View, rollout: RolloutRecord) -> bool:
    if rollout.state is RolloutState.FAILED:
        return any(target.failure is Failure.RESTART_FAILED for target in rollout.targets)
    return any(doubt is Doubt.RESTART_FAILED for _, doubt in outcomes.list_doubts(view, rollout))


def _undo_rotation(view: View, rollout: RolloutRecord) -> Fix | None:
    if (version := outcomes.find_rollback_version(view, rollout)) is None:
        return None
    when = f"If the new value of secret {rollout.name} is wrong, go back to version {version}"
    if _is_open_with_policy(rollout):
        return fix(when, "rollout", "rollback", rollout.id)
    return fix(when, "secret", "rollback", rollout.name, "--to", str(version))


def _undo_update(view: View, rollout: RolloutRecord) -> Fix | None:
    stored = view.services.get_intact(rollout.service_id or "")
    if stored is None or stored.record.spec_number != rollout.spec_number:
        return None
    if stored.record.previous_spec is None or would_hide_failure(view, rollout):
        return None
    if outcomes.is_before_unfit(view, rollout):
        return None
    when = "If its last update caused this, undo it"
    if _is_open_with_policy(rollout):
        return fix(when, "rollout", "rollback", rollout.id)
    if stored.record.is_restored:
        return None
    if stored.record.previous_result is SpecResult.UNKNOWN:
        when += " (unless that was a rollback)"  # a second one would undo the first
    return fix(when, "service", "rollback", rollout.name)


def would_hide_failure(view: View, rollout: RolloutRecord) -> bool:
    """Return whether undoing `rollout` would hide a service's failure instead of fixing it.

    Suppose that an update added a health check, and changed no files. A rollback would merely
    remove the check that reports the failure. The same applies to an on-change notification.
    """
    stored = view.services.get_intact(rollout.service_id or "")
    if stored is None:
        return False
    present, former = stored.record.spec, stored.record.previous_spec
    if _is_open_with_policy(rollout):
        former = rollbacks.spec_before(rollout)
    if former is None or former.references != present.references:
        return False
    loses_check = present.health is not None and former.health is None
    return loses_check or (present.on_change is not None and former.on_change is None)


def _is_open_with_policy(rollout: RolloutRecord) -> bool:
    return rollout.finished_at is None and rollout.policy is not None
