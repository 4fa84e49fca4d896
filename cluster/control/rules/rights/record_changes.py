"""Compares the records that a write replaces with their successors, for the audit log. Pure.

If each operation had to describe its own effect, some would forget. So the description is derived
from the steps that are committed:

    object      setting   old      new
    node/n1     label     zone=a   zone=b
    secret/db   version   3        2

A new object's old values are None, and so are a removed object's new values. Neither lists a
setting that has its default. `audited_settings` says which fields are compared.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from strongroom.cluster.control.rules.rights.audited_settings import PART, SETTINGS, Hidden, Setting
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.audit_changes import EXISTS
from strongroom.cluster.store.records import members, secrets, signing
from strongroom.cluster.store.records.audit import AuditChange, AuditEntry
from strongroom.cluster.store.records.deliveries import RolloutRecord
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.steps import Create, Remove, Replace, Step

type _Difference = tuple[str, str | None, str | None]
"""A setting, its old value and its new value."""
_NOT_CREATED: Final = frozenset({Kind.NAME, Kind.ROLLOUT})
_NOT_REMOVED: Final = frozenset({Kind.ROLLOUT, Kind.ROTATION})
"""These records track another object. Their creation or deletion says nothing more about it."""
_NO_OBJECTS: Final = frozenset({Kind.NAME, Kind.SIGNING_POLICY})
"""These records hold settings of the service or secret in their id, which exists without them."""


def _with_default(declared: type[msgspec.Struct], setting: Setting) -> Setting:
    if setting.default is not msgspec.NODEFAULT:
        return setting
    defaults = {field.name: field.default for field in msgspec.structs.fields(declared)}
    return setting._replace(default=defaults[setting.field])


_SETTINGS: Final = {
    declared: [_with_default(declared, setting) for setting in settings]
    for declared, settings in SETTINGS.items()
}
"""`SETTINGS`, completed with the defaults that the records declare."""


def list_changes(steps: Iterable[Step]) -> list[AuditChange]:
    """Return what `steps` change, in their order."""
    changes: list[AuditChange] = []
    for step in steps:
        if isinstance(step, Create):
            if type(step.record) in SETTINGS and step.record.kind not in _NOT_CREATED:
                changes += _compare_records(step.record, None, step.record)
        elif isinstance(step, Replace):
            if type(step.record) in SETTINGS:
                changes += _compare_records(step.record, step.stored.record, step.record)
        elif isinstance(step, Remove):
            record = step.stored.record
            if type(record) in SETTINGS and record.kind not in _NOT_REMOVED:
                changes += _compare_records(record, record, None)
    return changes


def with_changes(entry: AuditEntry, steps: Iterable[Step]) -> AuditEntry:
    """Return the audit entry of a write, completed with what the write's `steps` change."""
    return msgspec.structs.replace(entry, changes=tuple(list_changes(steps)))


def divide_changes(
    changes: Iterable[AuditChange], resources: Sequence[str]
) -> list[tuple[AuditChange, ...]]:
    """Return the changes for each of a write's audit entries, which are about `resources`.

    The first entry also gets the changes of objects that have no entry.
    """
    if len(resources) == 1:
        return [tuple(changes)]
    shares: list[list[AuditChange]] = [[] for _ in resources]
    for change in changes:
        shares[resources.index(change.object) if change.object in resources else 0].append(change)
    return list(map(tuple, shares))


def _compare_records(
    record: Record, before: Record | None, after: Record | None
) -> list[AuditChange]:
    """Compare two states of `record`. A record that is only retained counts as absent."""
    before, after = _unless_removed(before), _unless_removed(after)
    differences: list[_Difference] = []
    if (before is None) != (after is None) and record.kind not in _NO_OBJECTS:
        differences.append((EXISTS, "yes", "no") if after is None else (EXISTS, "no", "yes"))
    if record.kind is Kind.SECRET:
        differences += _compare_versions(
            getattr(before, "versions", ()), getattr(after, "versions", ())
        )
    differences += _compare_fields(before, after)
    name = name_object(record)
    return [AuditChange(name, *difference) for difference in differences]


def _unless_removed(record: Record | None) -> Record | None:
    match record:
        case None | secrets.SecretRecord():
            is_removed = False
        case members.NodeRecord():
            is_removed = record.revoked_at is not None
        case members.OperatorRecord():
            is_removed = record.removed_at is not None and not record.waits
        case signing.SigningKeyRecord():
            is_removed = record.removed_at is not None
        case signing.ImageSignatureRecord():
            is_removed = record.withdrawn_at is not None
        case _:
            is_removed = False
    return None if is_removed else record


def name_object(record: Record) -> str:
    """Return the name under which an investigator searches for the record's object."""
    if record.kind in _NO_OBJECTS or record.kind is Kind.CLUSTER:
        return record.id
    if record.kind is Kind.JOIN_TOKEN:  # its field `name` is that of the machine that may join
        return f"{record.kind}/{record.id}"
    if isinstance(record, RolloutRecord):
        return f"{Kind.SECRET if record.secret_id else Kind.SERVICE}/{record.name}"
    return f"{record.kind}/{getattr(record, 'name', record.id)}"


def _compare_fields(before: Any, after: Any) -> Iterator[_Difference]:  # noqa: ANN401  # any struct
    """Compare two records or parts of one type. None stands for one that does not exist."""
    if before is after:
        return
    for field, flag, show, default in _SETTINGS[type(before or after)]:
        old = default if before is None else getattr(before, field)
        new = default if after is None else getattr(after, field)
        # Not `==`, which would also compare the unlisted fields inside, such as a password.
        if old is new:
            continue
        if flag == PART:
            yield from _compare_fields(before and old, after and new)
            continue
        old_values = {} if old is msgspec.NODEFAULT else show(old)
        new_values = {} if new is msgspec.NODEFAULT else show(new)
        for key in {**old_values, **new_values}:
            if old_values.get(key) != new_values.get(key):
                yield flag, *_conceal(before and old_values.get(key), after and new_values.get(key))


def _conceal(old: str | Hidden | None, new: str | Hidden | None) -> tuple[str | None, str | None]:
    if isinstance(old, Hidden):
        return "set", "changed" if isinstance(new, Hidden) else new or "removed"
    return old, "set" if isinstance(new, Hidden) else new


def _compare_versions(
    before: Sequence[secrets.SecretVersion], after: Sequence[secrets.SecretVersion]
) -> Iterator[_Difference]:
    """Say which version is primary, and which were retired, destroyed, exposed or revoked."""
    if before is after:
        return
    (old_number, old_end), (new_number, new_end) = map(_describe_primary, (before, after))
    if old_number != new_number:
        yield "version", old_number, new_number
    if old_end != new_end:
        yield "expires", old_end, new_end
    earlier = {version.number: version for version in before}
    for version in after:
        yield from _compare_version(earlier.pop(version.number, None), version)
    # A secret lists only its newest destroyed versions, so one may vanish as it is destroyed.
    for version in earlier.values() if after else ():
        if not version.destroyed:
            yield f"version {version.number}", version.state.value, "destroyed"


def _compare_version(
    old: secrets.SecretVersion | None, new: secrets.SecretVersion
) -> Iterator[_Difference]:
    if old == new:  # nearly all of a secret's versions
        return
    setting = f"version {new.number}"
    old_state, new_state = None if old is None else _get_state(old), _get_state(new)
    if new_state in {"retired", "destroyed"} and new_state != old_state:
        yield setting, old_state, new_state
    if new.retire_at is not None and (old is None or old.retire_at is None):
        yield "overlap-expires", None, iso_time(new.retire_at)
    if new.exposed_at is not None and (old is None or old.exposed_at is None):
        yield setting, None, "exposed"
    if new.revoked is not None and (old is None or old.revoked is None):
        yield setting, None, "revoked"


def _describe_primary(versions: Sequence[secrets.SecretVersion]) -> tuple[str | None, str | None]:
    for version in versions:
        if version.state is secrets.VersionState.PRIMARY:
            return str(version.number), iso_time(version.expires_at)
    return None, None


def _get_state(version: secrets.SecretVersion) -> str:
    return "destroyed" if version.destroyed else version.state.value
