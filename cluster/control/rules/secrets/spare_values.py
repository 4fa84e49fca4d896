"""Bounds the earlier values that a project's secrets keep by default. Pure.

A secret keeps ten earlier values unless an operator chooses `keep`. If these *spare* values counted
towards a project's quota, routine rotations would fill it, and it would then refuse an urgent one.
If they were free, a member could store large values and replace each with a tiny one, without end.

So a project has a separate allowance for spare values, which is ten times its quota. That is enough
for all of them as long as values do not shrink. Whatever exceeds it counts towards the quota. So
that this blocks no rotation, two kinds of secret then keep fewer values, down to one:

- A secret that retires a value, because it would add to the excess.
- An *oversized* secret, whose spare values are more than ten times as large as its current value.
  Such secrets cause the excess, also after a quota was lowered.

An encryption key loses no value this way. So only keys whose values have shrunk can fill a quota.

Values that are kept by an operator's choice are not spare: they all count.
"""

from strongroom.cluster.control.rules.secrets.versions import DEFAULT_KEEP
from strongroom.cluster.protocol import read_once
from strongroom.cluster.store.indexes import Use, label_of, use_of
from strongroom.cluster.store.records.members import ProjectRecord
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.view import Stored, View


def count_bytes(project: ProjectRecord, use: Use) -> int:
    """Return how many bytes of `use` count towards the project's quota."""
    return use.bytes + _count_excess(project, use)


def must_keep_fewer(view: View, changed: SecretRecord, *, is_retiring: bool) -> bool:
    """Return whether a secret must give up a spare value, rather than be stored as `changed`.

    `is_retiring` says that `changed` has just retired a version.
    """
    if not (_may_give_way(changed) and (is_retiring or _is_oversized(changed))):
        return False
    for label in changed.labels.items():
        project = view.projects.get_intact(view.project_use.project_with(label) or "")
        if project is not None and (stored := view.secrets.get_intact(changed.id)) is not None:
            others = view.project_use.of(project.record).plus(use_of(stored.record)[1], -1)
            use = others.plus(use_of(changed)[1])
            if _count_excess(project.record, use) and (is_retiring or _fits(project.record, use)):
                return True
    return False


def list_oversized(view: View) -> list[Stored[SecretRecord]]:
    """Return the secrets that may have to give up spare values although they retire none."""
    full = {
        label_of(stored.record.label)
        for stored in view.projects.intact()
        if _count_excess(stored.record, view.project_use.of(stored.record))
    }
    if not full:
        return []
    in_full = (s for s in view.secrets.intact() if not full.isdisjoint(s.record.labels.items()))
    return [s for s in in_full if _may_give_way(s.record) and _is_oversized(s.record)]


def _may_give_way(secret: SecretRecord) -> bool:
    return bool(secret.keep_is_default) and not read_once.is_key(secret.labels)


def _is_oversized(secret: SecretRecord) -> bool:
    return use_of(secret)[1].spare_bytes > DEFAULT_KEEP * secret.primary.size


def _fits(project: ProjectRecord, use: Use) -> bool:
    """Return whether `use` leaves room in the quota, apart from its spare values.

    If it does not, as after a typo in the quota, destroying them would make no rotation possible.
    """
    return project.max_bytes is None or use.bytes < project.max_bytes


def _count_excess(project: ProjectRecord, use: Use) -> int:
    if project.max_bytes is None:
        return 0
    return max(0, use.spare_bytes - DEFAULT_KEEP * project.max_bytes)
