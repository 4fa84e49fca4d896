"""The list of all conversions, in the order in which they run. Pure.

The store's format does not tell whether a conversion has run. A manager can be killed after raising
the format, and releases up to 0.9.0 raised it without converting anything. So every conversion runs
at every start, and finds its work by looking at the records. It must therefore be quick when there
is none, and must not yield a change again once that is stored. If the records cannot show whether
the work is done, its last change stores a marker, as in `unlisted_revocations`.
"""

from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from strongroom.cluster.control.rules.conversions import (
    evicted_nodes,
    former_tasks,
    leaked_versions,
    old_retention,
    overruled_rotations,
    parked_rights,
    rollout_reasons,
    rollout_targets,
    task_notices,
    unlisted_revocations,
)
from strongroom.cluster.store.steps import Step
from strongroom.cluster.store.view import View


class Conversion(NamedTuple):
    """One kind of old data, and how to convert it."""

    outcome: str
    """What the conversion achieves, for the audit log."""
    find_changes: Callable[[View], Iterator[tuple[Step, ...]]]
    """Yields the changes that are left.

    The steps of one change are committed together, and no two changes touch the same record.
    """


CONVERSIONS: Final = (
    Conversion("memberships that await admission are converted", parked_rights.find_teams),
    Conversion("keys that await admission are converted", parked_rights.find_keys),
    Conversion("the tasks of rollouts are converted", rollout_targets.find_changes),
    Conversion("the reasons of rollouts are converted", rollout_reasons.find_changes),
    Conversion("tasks that moved off a node are converted", former_tasks.find_histories),
    Conversion("tasks that replace those are converted", former_tasks.find_replacements),
    Conversion("rotations that operators ended are marked", overruled_rotations.find_changes),
    Conversion("evicted nodes are marked", evicted_nodes.find_changes),
    Conversion("the notices of tasks are converted", task_notices.find_changes),
    Conversion("revocations from before the upgrade are listed", unlisted_revocations.find_changes),
    Conversion("secrets that kept one earlier value keep ten", old_retention.find_changes),
    Conversion("versions before an urgent rotation are marked", leaked_versions.find_changes),
)
