"""Checks each write by an operator against label ownership and quotas. Pure.

The checks examine the records that are about to be written, so they apply to every API operation
automatically.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Final

from strongroom.cluster.control.policy import Principal, Role, in_reach
from strongroom.cluster.control.rules.rights.remaining_reach import record_former_labels
from strongroom.cluster.control.rules.rights.reserved_labels import find_reserved_labels, owns_label
from strongroom.cluster.control.rules.secrets.spare_values import count_bytes
from strongroom.cluster.protocol.errors import PermissionDenied, QuotaReached
from strongroom.cluster.store.indexes import Use, label_of, use_of
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import (
    OperatorRecord,
    ProjectRecord,
    TeamRecord,
)
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.steps import Create, Remove, Replace, Step
from strongroom.cluster.store.view import View

_WHAT: Final = {
    "secrets": "secrets and configs",
    "bytes": "bytes of values",
    "services": "services",
}


def check_write(
    view: View, principal: Principal, steps: Sequence[Step], now_s: float
) -> list[Step]:
    """Check an operator's write `steps` against label ownership and quotas.

    Returns the steps to commit, which include bookkeeping for quotas, removed labels and
    memberships. Raises PermissionDenied and QuotaReached.
    """
    check_labels_of_others(view, principal, steps, now_s)
    charged = charge(view, principal, steps)
    former = record_former_labels(view, principal, steps)
    return [*steps, *charged, *former, *_order_memberships(view, steps)]


def _order_memberships(view: View, steps: Sequence[Step]) -> list[Step]:
    """Return steps that make an operator's removal conflict with a concurrent new membership.

    Otherwise the name would stay in the team, and a later operator of that name would inherit it.
    A team can gain too many members at once to rewrite each of them. So both kinds of write rewrite
    the cluster's record, unchanged.
    """
    written = [step for step in steps if isinstance(step, Create | Replace)]
    if not any(map(_joins_or_leaves, written)):
        return []
    cluster = view.cluster[CLUSTER_ID]
    is_written = any(isinstance(step.record, ClusterRecord) for step in written)
    return [] if is_written else [Replace(cluster, cluster.record)]


def _joins_or_leaves(step: Create | Replace) -> bool:
    """Return whether `step` adds a member to a team, or removes an operator."""
    before, after = step.stored.record if isinstance(step, Replace) else None, step.record
    if isinstance(after, TeamRecord):
        known = before.members if isinstance(before, TeamRecord) else {}
        return not after.members.keys() <= known.keys()
    return isinstance(after, OperatorRecord) and after.removed_at is not None


def sees_project(principal: Principal, project: ProjectRecord) -> bool:
    """Return whether the caller has access to a project's label, and so may see the project."""
    label = label_of(project.label)
    return label in principal.labels.items() or in_reach(principal, dict([label]))


def charge(view: View, principal: Principal, steps: Sequence[Step]) -> list[Step]:
    """Check a planned write (`steps`) against project quotas, and return steps to add to it.

    Raises QuotaReached if the write would exceed a quota. A write that does not increase usage
    always passes, even if the project is already over its quota.

    Two concurrent writes might each fit a quota, but exceed it together. So the returned steps
    write each affected project's record again, unchanged. The two writes then conflict.
    """
    if not (view.projects.rows or view.projects.has_damage):
        return []
    added: defaultdict[tuple[str, str], Use] = defaultdict(Use)
    for step in steps:
        for record, sign in list_count_changes(step):
            labels, use = use_of(record)
            for label in labels.items():
                added[label] = added[label].plus(use, sign)
    return charge_labels(view, principal, added)


def charge_labels(
    view: View, principal: Principal, added: Mapping[tuple[str, str], Use]
) -> list[Step]:
    """Check new usage against project quotas, and return steps to add to the write.

    `added` maps each label to its additional usage. Raises QuotaReached if a quota would be
    exceeded. The returned steps change no data. They only stop two concurrent writes from exceeding
    a quota together.
    """
    if any(amount > 0 for more in added.values() for amount in more):
        view.projects.check()  # a damaged project may have any label
    charged: list[Step] = []
    for label, more in added.items():
        if max(more) <= 0:
            continue
        stored = view.projects.get(view.project_use.project_with(label) or "")
        if stored is None:
            continue
        compared = [_check_limit(view, principal, stored.record, what, more) for what in _WHAT]
        if any(compared):
            charged.append(Replace(stored, stored.record))
    return charged


def limit_of(project: ProjectRecord, what: str) -> int | None:
    """Return a project's limit for `what`: "secrets", "bytes" or "services"."""
    limit: int | None = getattr(project, f"max_{what}")
    return limit


def list_count_changes(step: Step) -> Sequence[tuple[Record, int]]:
    """Return a write step's effect on quota usage, as pairs of (record, 1 or -1).

    A created record has 1, and a deleted record has -1. A replacement gives one pair of each kind.
    """
    match step:
        case Create(record):
            return ((record, 1),)
        case Replace(stored, record):
            return () if stored.record is record else ((stored.record, -1), (record, 1))
        case Remove(stored):
            return ((stored.record, -1),)
        case _:
            return ()


def _check_limit(
    view: View, principal: Principal, project: ProjectRecord, what: str, added: Use
) -> bool:
    """Raise QuotaReached if increasing a project's usage by `added` would exceed its quota.

    `what` selects the quota: "secrets", "bytes" or "services". Returns True if the increase fits.
    Returns False if there is no increase or no such quota.
    """
    limit = limit_of(project, what)
    # A rollback, or a new `keep`, only moves bytes between the two totals.
    increase = added.bytes + added.spare_bytes if what == "bytes" else getattr(added, what)
    if increase <= 0 or limit is None:
        return False
    use = view.project_use.of(project)
    used = _count(project, use, what)
    more = _count(project, use.plus(added), what) - used
    if more > 0 and used + more > limit:
        if not sees_project(principal, project):
            raise QuotaReached(
                f"{project.label} has a project, which has no room for more {_WHAT[what]}; ask an "
                "admin"
            )
        adds = f", and this adds {more:,}" if what == "bytes" else ""
        raise QuotaReached(
            f"project {project.id!r} ({project.label}) has {used:,} of {limit:,} "
            f"{_WHAT[what]}{adds}; remove some, or ask an admin for `strongroom project update "
            f"{project.id} --max-{what} N`"
        )
    return True


def _count(project: ProjectRecord, use: Use, what: str) -> int:
    return count_bytes(project, use) if what == "bytes" else int(getattr(use, what))


def check_labels_of_others(
    view: View, principal: Principal, steps: Sequence[Step], now_s: float
) -> None:
    """Raise PermissionDenied if a deployer or member changes a label that others own.

    A label of a team, deployer or project gives rights. Adding it would pass the object off as that
    owner's, who might then store a value in it. Removing it would take the object from them, or out
    of its project. A reserved label lets a service run commands on the reserved nodes.

    Only changes are checked, so an object keeps the labels that it has. Deleting an object does not
    count as removing its labels.
    """
    if principal.role not in {Role.DEPLOYER, Role.MEMBER}:
        return
    for step in steps:
        if not isinstance(step, Create | Replace):
            continue
        before = use_of(step.stored.record if isinstance(step, Replace) else None)[0].items()
        after = use_of(step.record)[0].items()
        foreign = sorted(label for label in before ^ after if not owns_label(principal, label))
        is_placed = bool(foreign) and isinstance(step.record, ServiceRecord)
        reserved = find_reserved_labels(view, now_s) if is_placed else ()
        for label in foreign:
            text, is_added = "=".join(label), label in after
            if is_added and text in reserved:
                cause = f"nodes are reserved for label {text}"
            elif view.gives_rights(label):
                cause = f"label {text} belongs to a team, deployer or project"
            else:
                continue
            change, way_on = ("set", "leave it out") if is_added else ("remove", "keep it")
            raise PermissionDenied(
                f"{cause}, so only an operator with `control` of it may {change} it; {way_on}, or "
                "ask an admin"
            )
