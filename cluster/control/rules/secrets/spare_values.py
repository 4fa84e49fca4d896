"""Bounds the earlier values that a project's secrets keep by default. Pure.

A secret keeps ten earlier values unless an operator chooses `keep`. If these *spare* values counted
towards a project's quota, routine rotations would fill it, and it would then refuse an urgent one.
If they were free, a member could store large values and replace each with a tiny one, without end.

So a project has a separate allowance for spare values, which is ten times its quota. That is enough
for all of them as long as values do not shrink. Beyond it, a secret that retires a value keeps
fewer, down to one, and whatever still exceeds the allowance counts towards the quota.

Values that are kept by an operator's choice are not spare: they all count.
"""

from strongroom.cluster.control.rules.secrets.versions import DEFAULT_KEEP
from strongroom.cluster.store.indexes import Use, use_of
from strongroom.cluster.store.records.members import ProjectRecord
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import View


def count_bytes(project: ProjectRecord, use: Use) -> int:
    """Return how many bytes of `use` count towards the project's quota."""
    return use.bytes + _count_excess(project, use)


def exceeds_allowance(view: View, changed: SecretRecord) -> bool:
    """Return whether a project would have too many spare bytes once `changed` is stored."""
    for label in changed.labels.items():
        project = view.projects.get_intact(view.project_use.project_with(label) or "")
        if project is not None and (stored := view.secrets.get_intact(changed.id)) is not None:
            others = view.project_use.of(project.record).plus(use_of(stored.record)[1], -1)
            if _count_excess(project.record, others.plus(use_of(changed)[1])):
                return True
    return False


def _count_excess(project: ProjectRecord, use: Use) -> int:
    if project.max_bytes is None:
        return 0
    return max(0, use.spare_bytes - DEFAULT_KEEP * project.max_bytes)
