"""Finds out whether programs survive a change that has been delivered. Pure.

Most rollouts end as soon as the files are in place, because a rollback or an urgent revocation must
not wait for a program. But a restarted program may crash seconds later, and whoever made the change
needs to hear of that. So responses add the present verdicts on the rollout's tasks, and show the
rollout as failed while its crash lasts. Nothing of this is stored, and no rollout depends on it.

Source: docs/design/internals.md#watching-a-restart.
"""

from collections.abc import Iterator
from operator import attrgetter

import msgspec

from strongroom.cluster.control.policy import hook_of
from strongroom.cluster.control.rules.rollouts import causes, rollbacks
from strongroom.cluster.control.rules.rollouts.rollouts import facts_of
from strongroom.cluster.control.rules.secrets import last_good, versions
from strongroom.cluster.control.rules.secrets.ownership import Ownership
from strongroom.cluster.control.rules.secrets.version_uptake import has_failed_earlier, is_routine
from strongroom.cluster.control.rules.services.specs import identify_files
from strongroom.cluster.control.rules.services.verdicts import judge_task
from strongroom.cluster.protocol.ids import VersionNumber
from strongroom.cluster.protocol.notices import RESTART_FAILED
from strongroom.cluster.protocol.task_states import (
    RESTART_UNDER_WAY,
    Doubt,
    Failure,
    NoticeCode,
    Stop,
)
from strongroom.cluster.store.records.deliveries import (
    RolloutRecord,
    RolloutState,
    RolloutTarget,
    TargetState,
)
from strongroom.cluster.store.records.secrets import VersionState
from strongroom.cluster.store.records.services import (
    SecretReference,
    ServiceRecord,
    SpecResult,
    task_id,
)
from strongroom.cluster.store.view import View


def list_doubts(view: View, rollout: RolloutRecord) -> Iterator[tuple[RolloutTarget, Doubt]]:
    """Yield the tasks that have the change, but whose programs are not known to work with it.

    Restarts that this change cannot have caused are left out, and so are services that may not hold
    up the rollout (`ownership`).
    """
    followers = Ownership(view).followers(
        rollout, (target.service_id for target in rollout.targets)
    )
    secret = view.secrets.get_intact(rollout.secret_id or "")
    # A routine rotation has given its programs all the time that the service allows.
    has_waited = secret is not None and is_routine(secret.record, rollout.started_at)
    for target in rollout.targets:
        if (
            target.state not in {TargetState.DONE, TargetState.BACK}
            or target.service_id in followers
        ):
            continue
        task = view.tasks.get_intact(task_id(target.service_id, target.node_id))
        doubt = judge_task(view, task.record).doubt if task is not None else None
        if doubt is None or (
            has_waited and target.state is TargetState.DONE and doubt in RESTART_UNDER_WAY
        ):
            continue
        if doubt in {Doubt.CHECK_FAILED, Doubt.CHECK_PENDING} or _changed_files(
            view, rollout, target
        ):
            yield target, doubt


def with_crashes(view: View, rollout: RolloutRecord) -> RolloutRecord:
    """Return a rollout as it is shown: as failed, if it ended well but has crashed a program."""
    if rollout.state not in {RolloutState.FINISHED, RolloutState.ROLLED_BACK}:
        return rollout
    crashed = {
        target: msgspec.structs.replace(
            target, state=TargetState.FAILED, error=RESTART_FAILED, failure=Failure.RESTART_FAILED
        )
        for target in _list_crashed(view, rollout)
    }
    if not crashed:
        return rollout
    code = Stop.TASKS_FAILED if rollout.state is RolloutState.FINISHED else Stop.ROLLBACK_FAILED
    why = causes.of_tasks(code, [*crashed.values()], facts_of(view))
    return msgspec.structs.replace(
        causes.with_more(rollout, RolloutState.FAILED, why),
        targets=tuple(crashed.get(target, target) for target in rollout.targets),
    )


def _list_crashed(view: View, rollout: RolloutRecord) -> list[RolloutTarget]:
    """Return the tasks whose programs have crashed with the files that `rollout` gave them.

    A task also has the files of many earlier changes, with which it may have worked. So only its
    last change of files counts, and the change with which it failed first.
    """
    reported = tuple(
        target
        for target in rollout.targets
        if (status := view.task_statuses.get_intact(task_id(target.service_id, target.node_id)))
        if NoticeCode.RESTART_FAILED in status.record.notice_codes
    )
    if not reported:
        return []  # the usual case, which must be quick
    services = {target.service_id for target in reported}
    blamed = {
        service.record.id
        for service in view.services.intact(frozenset(services))
        if (suspect := find_suspect(view, service.record)) and suspect.id == rollout.id
    }
    changed_since = {
        (target.service_id, target.node_id)
        for later in (stored.record for stored in view.rollouts.intact())
        if later.started_at > rollout.started_at
        for target in later.targets
        if target.service_id in services and _changed_files(view, later, target)
    }
    return [
        target
        for target, doubt in list_doubts(view, msgspec.structs.replace(rollout, targets=reported))
        if doubt is Doubt.RESTART_FAILED
        if target.service_id in blamed or (target.service_id, target.node_id) not in changed_since
    ]


def _changed_files(view: View, rollout: RolloutRecord, target: RolloutTarget) -> bool:
    """Return whether a rollout gave a task other files, which is what restarts a program."""
    if target.released_at is None:
        return False  # it was rolled back before its turn
    stored = view.services.get_intact(rollout.service_id or "")
    if stored is not None and stored.record.spec_number in {
        rollout.spec_number,
        rollout.back_spec_number,
    }:
        if stored.record.kept_spec_number is not None:  # the replaced spec is gone
            return bool(rollout.changes_files)
        before = stored.record.previous_spec
        return before is not None and identify_files(before) != identify_files(stored.record.spec)
    status = view.task_statuses.get_intact(task_id(target.service_id, target.node_id))
    mounted = status.record.mounted if status is not None else ()
    if rollout.secret_id is None:  # a later update has replaced the specs that could be compared
        return any(rollout.started_at <= file.since <= target.at for file in mounted)
    version = rollout.before_version if target.state is TargetState.BACK else rollout.version
    return any((file.secret_id, file.version) == (rollout.secret_id, version) for file in mounted)


def find_suspect(view: View, service: ServiceRecord) -> RolloutRecord | None:
    """Return the rollout that most likely caused a problem of `service`, or None.

    Once a service fails, all its later changes fail too, however good they are. The suspect is
    therefore the change that failed first. If there is none, it is the service's latest rollout.
    """
    changes = [
        rollout
        for rollout in (stored.record for stored in view.rollouts.intact())
        if rollout.service_id == service.id
        or (rollout.secret_id and versions.follows_primary(rollout.secret_id, service.spec))
    ]
    changes.sort(key=attrgetter("started_at"))
    failed: list[tuple[float, RolloutRecord]] = []
    for rollout in changes:
        if rollout.state is RolloutState.PAUSED and service.id in list_failed_services(rollout):
            failed.append((find_failure_start(view, rollout) or rollout.started_at, rollout))
        elif _owes_proof(rollout, service.id) and (began_at := find_failure_start(view, rollout)):
            failed.append((began_at, rollout))
    if update := _find_crashed_update(changes, service.id):
        newest = [rollout for rollout in changes if rollout.service_id][-1]  # the one to undo
        failed.append((update.started_at, newest))
    if failed:
        return min(failed, key=lambda entry: entry[0])[1]
    return changes[-1] if changes else None


def _owes_proof(rollout: RolloutRecord, service_id: str) -> bool:
    own = (target for target in rollout.targets if target.service_id == service_id)
    return any(target.owes_proof for target in own)


def _find_crashed_update(changes: list[RolloutRecord], service_id: str) -> RolloutRecord | None:
    """Return the update since which a service was failing when one of its secrets was rotated.

    Without a policy, an update's rollout ends before its programs run, and so records no crash.
    """
    previous = None
    for rollout in changes:
        if not has_failed_earlier(rollout, service_id):
            previous = rollout
        elif rollout.superseded_by is None and previous is not None and previous.service_id:
            return previous
    return None


def find_failure_start(view: View, rollout: RolloutRecord) -> float | None:
    """Return when a failing secret left its last good version, which a retry does not change."""
    secret = view.secrets.get_intact(rollout.secret_id or "")
    if secret is None or (good := last_good.find_last_good(view, secret.record)).failed is None:
        return None
    old = versions.find(secret.record, good.number)
    left_at = versions.find_replacement_time(secret.record, old) if old is not None else None
    return (left_at or rollout.started_at) if good.failed.id == rollout.id else None


def list_failed_services(rollout: RolloutRecord) -> frozenset[str]:
    """Return the ids of the services with a task that has failed in a rollout."""
    failed = (target for target in rollout.targets if target.state is TargetState.FAILED)
    return frozenset(target.service_id for target in failed)


def find_earlier_cause(view: View, rollout: RolloutRecord) -> RolloutRecord | None:
    """Return the earlier change that is to blame for the pause of a rotation, or None."""
    if rollout.secret_id is None or rollout.state is not RolloutState.PAUSED:
        return None
    failed = view.services.intact(list_failed_services(rollout))
    suspects = [find_suspect(view, service.record) for service in failed]
    is_innocent = all(suspect and suspect.id != rollout.id for suspect in suspects)
    return suspects[0] if suspects and is_innocent else None


def find_rollback_version(view: View, rollout: RolloutRecord) -> VersionNumber | None:
    """Return the version to go back to from a secret's `rollout`, unless that is past or unsafe."""
    secret = view.secrets.get_intact(rollout.secret_id or "")
    if secret is None or secret.record.primary.number != rollout.version:
        return None
    return last_good.suggest_rollback(view, secret.record)


def is_before_unfit(view: View, rollout: RolloutRecord) -> bool:
    """Return whether undoing a change would bring back a value that was dropped for good reason.

    For a rotation, that is a version that failed, may have leaked or was rolled back. For an
    update, it is a spec that failed, or a leaked, revoked or retired version that the service no
    longer has.
    """
    if secret := view.secrets.get_intact(rollout.secret_id or ""):
        old = versions.find(secret.record, rollout.before_version or 0)
        if old is None or old is secret.record.primary:
            return False
        is_dropped = old.has_failed or old.number > (rollout.version or 0)
        return is_dropped or versions.has_leaked(old)
    stored = view.services.get_intact(rollout.service_id or "")
    if stored is None or (before := stored.record.previous_spec) is None:
        return False
    if rollout.finished_at is None and rollout.before_spec_number is not None:
        before = rollbacks.spec_before(rollout)
    elif stored.record.previous_result is SpecResult.FAILED:
        return True
    present = {(file.secret_id, file.version) for file in stored.record.spec.references}
    return any(
        _is_unfit(view, file)
        for file in before.references
        if (file.secret_id, file.version) not in present
    )


def _is_unfit(view: View, file: SecretReference) -> bool:
    if (stored := view.secrets.get_intact(file.secret_id)) is None:
        return False
    version = versions.find(stored.record, file.version or stored.record.primary.number)
    if version is None or versions.has_leaked(version) or version.revoked is not None:
        return True
    return version.state is VersionState.RETIRED


def describe_unrevoked(view: View, rollout: RolloutRecord) -> tuple[str, str] | None:
    """Return the problem and its remedy if the pause of an urgent rotation leaves a leak open."""
    secret = view.secrets.get_intact(rollout.secret_id or "")
    if secret is None or rollout.policy is None or rollout.state is not RolloutState.PAUSED:
        return None
    old = versions.find(secret.record, rollout.before_version or 0)
    if old is None or old.revoked or not versions.has_leaked(old):
        return None
    if not hook_of(secret.record):
        return "a leaked value still works", "revoke it in the system that checks it"
    return (
        f"version {old.number} is not revoked, so assume that the leaked password still works",
        f"to revoke it even if tasks fail, run `{versions.revoke_command(secret.record)}`",
    )


def propose_new_value(view: View, rollout: RolloutRecord) -> str:
    """Return the command that repairs a bad change by going forward."""
    if (secret := view.secrets.get_intact(rollout.secret_id or "")) is None:
        return f"strongroom service update {rollout.name} --secret-add source=SECRET,target=FILE"
    source = "FILE" if secret.record.schedule is None else "--generate"
    is_held = rollout.state is RolloutState.PAUSED and rollout.policy is not None
    if is_held and hook_of(secret.record) and is_before_unfit(view, rollout):
        source += " --overlap 0s"  # a routine rotation would be queued behind the paused one
    return f"strongroom secret rotate {rollout.name} {source}"
