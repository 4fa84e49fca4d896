"""Decides which settings a service can be rolled back to. Pure.

A service stores one earlier spec. If every update stored the spec that it replaces, a second bad
update would destroy the settings that worked. So the record says how the service did with its
previous spec, and an update keeps that spec if the replaced one did worse:

    step             spec     previous spec
    update           bad 1    good
    update           bad 2    good           bad 1 has failed, or has no result yet
    rollback         good     bad 2
    rollback         bad 2    good

A rollback always swaps the two specs. That loses neither, and a second rollback undoes the first.

Source: docs/design/rotation.md#the-last-good-settings.
"""

from typing import Final

import msgspec

from strongroom.cluster.control.rules.rollouts import outcomes
from strongroom.cluster.control.rules.secrets import last_good
from strongroom.cluster.control.rules.secrets.version_uptake import has_failed_earlier
from strongroom.cluster.control.rules.services.user_ids import restored_spec
from strongroom.cluster.control.rules.services.verdicts import Verdict, judge_task
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.protocol.task_states import Doubt, State
from strongroom.cluster.store.indexes import is_holding
from strongroom.cluster.store.records.services import (
    ServiceRecord,
    ServiceSpec,
    SpecResult,
    TaskState,
    TaskStatusRecord,
)
from strongroom.cluster.store.view import View

SETTLED_S: Final = 3600.0
"""How long after an update a new outage has another cause, such as a database or a lost node."""


def with_update(
    view: View, service: ServiceRecord, spec: ServiceSpec, now_s: float, *, may_keep: bool
) -> ServiceRecord:
    """Return `service` with the new `spec`, and with the better of its two specs as the previous.

    `may_keep` is false if a return to the previous spec could give someone a right back.
    """
    result, previous = _judge_spec(view, service, now_s), service.previous_spec
    if previous is None or result >= service.previous_result or not may_keep:
        return _with_spec(service, spec, result)
    return msgspec.structs.replace(
        _with_spec(service, spec, service.previous_result),
        previous_spec=restored_spec(service.spec, previous),
        kept_spec_number=service.kept_spec_number or service.spec_number - 1,
    )


def with_rollback(
    view: View, service: ServiceRecord, spec: ServiceSpec, now_s: float
) -> ServiceRecord:
    """Return `service` after a rollback to `spec`."""
    result = _judge_spec(view, service, now_s)
    after = _with_spec(service, spec, result)
    return msgspec.structs.replace(after, is_restored=result < service.previous_result)


def _with_spec(service: ServiceRecord, spec: ServiceSpec, result: SpecResult) -> ServiceRecord:
    """Return `service` with `spec`. The replaced spec, which had `result`, becomes the previous."""
    return msgspec.structs.replace(
        service,
        spec=spec,
        spec_number=service.spec_number + 1,
        previous_spec=service.spec,
        previous_result=result,
        kept_spec_number=None,
        is_restored=False,
    )


def _judge_spec(view: View, service: ServiceRecord, now_s: float) -> SpecResult:
    """Return how a service has done with its current spec."""
    if service.is_restored:
        return SpecResult.WORKED  # its programs may not have recovered from the other spec yet
    if service.spec.replicas == 0:
        # Stopping a service is no failure, but it does not repair one either.
        return SpecResult.UNKNOWN if service.kept_spec_number else SpecResult.WORKED
    result = _judge_tasks(view, service, now_s)
    previous = service.previous_spec
    if previous and msgspec.structs.replace(previous, labels=service.spec.labels) == service.spec:
        return max(result, service.previous_result)  # no program sees a label
    return result


def _judge_tasks(view: View, service: ServiceRecord, now_s: float) -> SpecResult:
    is_on_trial = any(
        is_holding(rollout) and not last_good.has_succeeded(rollout)
        for rollout in (stored.record for stored in view.open_rollouts())
        if rollout.service_id == service.id
    )
    settled_at = float("inf") if is_on_trial else service.updated_at + SETTLED_S
    results = [SpecResult.UNKNOWN] if is_on_trial else []
    for task in view.tasks_of_service(ServiceId(service.id)):
        if task.record.state is not TaskState.RUNNING:
            continue
        verdict = judge_task(view, task.record)
        status = view.task_statuses.get_intact(task.record.id)
        if status is not None and status.record.spec_number == service.spec_number:
            results.append(_judge_report(verdict, status.record, settled_at, now_s))
        elif verdict.state is not State.NODE_DOWN and task.record.created_at < settled_at:
            results.append(SpecResult.UNKNOWN)
    if not results:
        history = view.task_histories.get_intact(service.id)
        has_run = history and any(task.ended_at > settled_at for task in history.record.ended)
        return SpecResult.WORKED if has_run else SpecResult.UNKNOWN
    if min(results) is SpecResult.WORKED or is_on_trial or not _is_rotation_to_blame(view, service):
        return min(results)
    return SpecResult.WORKED


def _judge_report(
    verdict: Verdict, status: TaskStatusRecord, settled_at: float, now_s: float
) -> SpecResult:
    """Return what the verdict on a task that has the current spec says about that spec."""
    if verdict.state is State.UNHEALTHY and status.health_at > settled_at:
        return SpecResult.WORKED
    if verdict.failure:
        return SpecResult.FAILED
    if verdict.doubt is Doubt.NOT_RUN or (verdict.doubt is not None and now_s < settled_at):
        return SpecResult.UNKNOWN
    return SpecResult.WORKED


def _is_rotation_to_blame(view: View, service: ServiceRecord) -> bool:
    """Return whether a service worked with its spec, until one of its secrets got a bad value."""
    suspect = outcomes.find_suspect(view, service)
    return (
        suspect is not None
        and (outcomes.find_failure_start(view, suspect) or 0.0) > service.updated_at
        and not has_failed_earlier(suspect, service.id)
    )
