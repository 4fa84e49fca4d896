"""Describes changes to teams, projects and labels for the audit log. Pure.

From these descriptions, an auditor can reconstruct who had which right at any time.
"""

from collections.abc import Iterable, Iterator, Mapping

from strongroom.cluster.store.indexes import use_of
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import NodeRecord, ProjectRecord, TeamRecord
from strongroom.cluster.store.steps import Create, Remove, Replace, Step


def describe_changes(steps: Iterable[Step], resource: str) -> str:
    """Describe how `steps` change access rights, as in `grant env=prod: control -> use`.

    Returns "" if nothing changes. `resource` is the object that the audit entry is about. Changes
    to any other team or project are prefixed with that object's name.
    """
    texts = []
    for step in steps:
        before: Record | None
        after: Record | None
        match step:
            case Create(record) if isinstance(record, TeamRecord | ProjectRecord):
                before, after = None, record
            case Remove(stored) if isinstance(stored.record, TeamRecord | ProjectRecord):
                record, before, after = stored.record, stored.record, None
            case Replace(stored, record) if stored.record is not record:
                before, after = stored.record, record
            case _:
                continue
        if changes := ", ".join(_differences(_settings(before), _settings(after))):
            name = f"{record.kind.value}/{record.id}"
            is_other = isinstance(record, TeamRecord | ProjectRecord) and name != resource
            texts.append(f"{name}: {changes}" if is_other else changes)
    return "; ".join(texts)


def _differences(before: Mapping[str, str], after: Mapping[str, str]) -> Iterator[str]:
    for key in {**before, **after}:
        if before.get(key) != after.get(key):
            yield f"{key}: {before.get(key, 'none')} -> {after.get(key, 'none')}"


def _settings(record: Record | None) -> dict[str, str]:
    match record:
        case TeamRecord():
            parts = {
                "member": record.members,
                "group": record.groups,
                "grant": record.grants,
                "waiting member": record.waiting_members,
                "waiting group": record.waiting_groups,
            }
            return {
                # A group's name is any text, so it is quoted.
                f"{what} {repr(name) if what.endswith('group') else name}": str(level)
                for what, levels in parts.items()
                for name, level in levels.items()
            }
        case ProjectRecord():
            settings = {
                "label": record.label,
                "max-secrets": record.max_secrets,
                "max-bytes": record.max_bytes,
                "max-services": record.max_services,
                "closed": "yes" if record.closed else None,
            }
            return {key: str(value) for key, value in settings.items() if value is not None}
        case _:
            # A node's labels decide which confined secrets it gets.
            labels = record.labels if isinstance(record, NodeRecord) else use_of(record)[0]
            return {f"label {key}": repr(value) for key, value in labels.items()}
