"""Explains to operators what a running rollout is waiting for. Pure.

For the rollout of a secret, the explanation names no services. An operator who may see the secret
is not always allowed to see the services that use it.
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from strongroom.cluster.control.rules.placement.shortages import shortage_reason
from strongroom.cluster.control.rules.recovery.restored import list_retained
from strongroom.cluster.control.rules.secrets.version_uptake import is_taking_up
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.task_states import TIMEOUTS
from strongroom.cluster.store.records.deliveries import (
    RolloutRecord,
    RolloutState,
    RolloutTarget,
    TargetState,
)
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.view import View

_NAMED: Final = 5
_OVER: Final = frozenset({TargetState.DONE, TargetState.GONE, TargetState.BACK})
_GOING_BACK: Final = frozenset({RolloutState.ROLLING_BACK, RolloutState.ROLLED_BACK})


def list_nodes_down(view: View, rollout: RolloutRecord) -> list[str]:
    """Return the names of the disconnected nodes that `rollout` has not updated yet."""
    lacking = (target for target in rollout.targets if target.state not in _OVER)
    return _names(view, [target for target in lacking if not _is_ready(view, target)])


def goes_back(rollout: RolloutRecord) -> bool:
    """Return whether `rollout` was started as a rollback, or has turned into one."""
    return rollout.is_rollback or rollout.state in _GOING_BACK


def with_only_observed(view: View, rollout: RolloutRecord) -> RolloutRecord:
    """Return a rollout as it is shown: without the success of tasks whose nodes were down.

    A rollback does not wait for a node whose last report has the version that returns, or the node
    would hold up the repair. But nobody has seen what that node has now.
    """

    def show(target: RolloutTarget) -> RolloutTarget:
        if target.state not in {TargetState.DONE, TargetState.BACK} or target.released_at is None:
            return target
        status = view.node_statuses.get_intact(target.node_id)
        if _is_ready(view, target) or (status is not None and status.record.since > target.at):
            return target
        return msgspec.structs.replace(target, state=TargetState.UNREACHABLE)

    if not goes_back(rollout):
        return rollout
    return msgspec.structs.replace(rollout, targets=tuple(map(show, rollout.targets)))


def explain(view: View, rollout: RolloutRecord) -> str:
    """Return every reason why the rollout has not finished."""
    return "; ".join(_find_reasons(view, rollout)) or "the managers take its next step"


def explain_retained(view: View, rollout: RolloutRecord, *, names_files: bool) -> str:
    """Return a message if a rollout is stuck on nodes that retain lost versions, or else "".

    After a restore, a node may have secret versions that the store does not know. The manager
    ignores reports about such versions (`dispatcher.assignments.is_about`). So the rollout never
    learns whether the tasks on that node succeed.

    If `names_files` is true, the message also names the affected secrets.
    """
    silent = filter(_is_silent, rollout.targets)
    held = {target: list_retained(view, target.node_id, target.service_id) for target in silent}
    nodes = _names(view, [target for target, lost in held.items() if lost])
    if not nodes:
        return ""
    files = sorted({file.name or file.secret_id for lost in held.values() for file in lost})
    named = f" ({join_first(files, _NAMED)})" if names_files else ""
    return (
        f"tasks on {join_first(nodes, _NAMED)} cannot confirm their files or health while they "
        f"retain files that differ from the restored store{named}; an admin must replace or "
        "discard these first, see `strongroom backup lost`"
    )


def _is_silent(target: RolloutTarget) -> bool:
    if target.state is TargetState.FAILED:
        return target.failure in TIMEOUTS
    return target.state is TargetState.RELEASED and not is_taking_up(target)


def _find_reasons(view: View, rollout: RolloutRecord) -> Iterator[str]:
    if down := list_nodes_down(view, rollout):
        names = join_first(down, _NAMED)
        yield f"node {names} is down" if len(down) == 1 else f"nodes {names} are down"
    reachable = [target for target in rollout.targets if _is_ready(view, target)]
    released = [target for target in reachable if target.state is TargetState.RELEASED]
    unconfirmed, watched = "files are not confirmed yet", "a restart or notification is under way"
    if rollout.policy is not None:
        unconfirmed, watched = "files or health are not confirmed yet", "tasks are being monitored"
    for what, targets in (
        ("tasks fail", [target for target in reachable if target.state is TargetState.FAILED]),
        (unconfirmed, [target for target in released if not is_taking_up(target)]),
        (watched, [target for target in released if is_taking_up(target)]),
    ):
        if targets:
            yield f"{what} on {join_first(_names(view, targets), _NAMED)}"
    has_next_group = any(target.state is TargetState.PENDING for target in reachable)
    if has_next_group and rollout.rested_since is not None:
        yield "the delay before the next tasks has not ended"
    service = view.services.get(rollout.service_id or "")
    if service is not None and (shortage := shortage_reason(view, service.record)):
        yield shortage


def _is_ready(view: View, target: RolloutTarget) -> bool:
    status = view.node_statuses.get_intact(target.node_id)
    return status is not None and status.record.state is NodeState.READY


def _names(view: View, targets: list[RolloutTarget]) -> list[str]:
    nodes = view.nodes.intact(frozenset(target.node_id for target in targets))
    return sorted(node.record.name for node in nodes)
