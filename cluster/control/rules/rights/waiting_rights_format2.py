"""Stores suspended access rights in store format 2, which has no fields for them. Pure.

After a restore, team memberships and keys are *suspended* until an admin admits them. In format 2,
this cannot be recorded in a new field or record type. Managers older than 0.4.0 may share the
store, and would lose any data that they do not know.

So the rights are *parked*: stored as JSON in the `owner` field of special `NameRecord`s. No real
object can have the id of such a record. Old managers preserve these records, but never read them.

A right stays parked until an admin admits or discards it, even after an upgrade to format 3. So the
functions here read both the parked rights and the fields of format 3. An old manager can make a
parked right obsolete by changing the team or key. That right is then ignored. Source:
docs/reference/formats.md.
"""

from collections.abc import Collection, Iterable
from typing import Final, TypeVar

import msgspec
from msgspec.structs import replace

from strongroom.cluster.store.records.cluster import CLUSTER_ID, RecoveryKeyRecord, UnlockKeyEntry
from strongroom.cluster.store.records.codec import decode_nested, encode_nested
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import (
    Level,
    NameRecord,
    OperatorRecord,
    TeamRecord,
    name_id,
)
from strongroom.cluster.store.steps import Create, Remove, Replace, Step
from strongroom.cluster.store.view import View

PARKED_KEYS_ID: Final = name_id(Kind.CLUSTER, "waiting-keys")


class ParkedKeys(msgspec.Struct, frozen=True):
    """The unlock keys and recovery keys that wait for admission, as format 2 stores them."""

    unlock_keys: tuple[UnlockKeyEntry, ...] = ()
    recovery_keys: tuple[RecoveryKeyRecord, ...] = ()


class _ParkedTeam(msgspec.Struct, frozen=True):
    """A team's members and groups that wait for admission, as format 2 stores them."""

    created_at: float
    """The team's creation time, which distinguishes it from a later team with the same name."""
    members: dict[str, Level]
    groups: dict[str, Level]


_Parked = TypeVar("_Parked", ParkedKeys, _ParkedTeam)


def with_parked_memberships(view: View, team: TeamRecord) -> TeamRecord:
    """Return a copy of `team` that lists all suspended memberships, parked or not.

    The copy is only for reading. Do not write it to the store.
    """
    parked = _get_parked_team(view, team)
    return replace(
        team,
        waiting_members=parked.members | team.waiting_members,
        waiting_groups=parked.groups | team.waiting_groups,
    )


def park_memberships(
    view: View, team: TeamRecord, members: dict[str, Level], groups: dict[str, Level]
) -> list[Step]:
    """Return the write steps that save a team's suspended members and groups in store format 2."""
    parked = _ParkedTeam(team.created_at, members, groups)
    return _write(view, _team_id(team), parked if members or groups else None)


def drop_parked_memberships(
    view: View, team: TeamRecord, members: Collection[str], groups: Collection[str] = ()
) -> list[Step]:
    """Return write steps to delete some of a team's parked memberships.

    `members` and `groups` name the memberships to delete. They are parked in a separate record, so
    the team's own record does not change.
    """
    parked = _read(view, _team_id(team), _ParkedTeam)
    if parked is None or not (parked.members.keys() & members or parked.groups.keys() & groups):
        return []
    parked = _get_parked_team(view, team)
    return park_memberships(
        view,
        team,
        {name: level for name, level in parked.members.items() if name not in members},
        {name: level for name, level in parked.groups.items() if name not in groups},
    )


def _get_parked_team(view: View, team: TeamRecord) -> _ParkedTeam:
    parked = _read(view, _team_id(team), _ParkedTeam)
    if parked is None or parked.created_at != team.created_at:
        return _ParkedTeam(team.created_at, {}, {})
    members = {
        name: level
        for name, level in parked.members.items()
        if name not in team.members and get_present_operator(view, name) is not None
    }
    groups = {name: level for name, level in parked.groups.items() if name not in team.groups}
    return _ParkedTeam(team.created_at, members, groups)


def _team_id(team: TeamRecord) -> str:
    return name_id(Kind.CLUSTER, f"waiting-team/{team.id}")


def get_present_operator(view: View, name: str) -> OperatorRecord | None:
    """Return the operator `name` if they are active or await admission, or else None."""
    stored = view.operators.get_intact(name)
    if stored is None or not (stored.record.removed_at is None or stored.record.waits):
        return None
    return stored.record


def list_waiting_unlock_keys(view: View) -> tuple[UnlockKeyEntry, ...]:
    """Return every unlock key that waits for admission."""
    cluster = view.cluster[CLUSTER_ID].record
    return (*_get_parked_keys(view).unlock_keys, *cluster.waiting_unlock_keys)


def collect_recovery_keys(view: View) -> dict[str, RecoveryKeyRecord]:
    """Return every recovery key by its id, including those that wait for admission."""
    stored = (stored.record for stored in view.recovery_keys.values())
    return {key.id: key for key in (*_get_parked_keys(view).recovery_keys, *stored)}


def park_keys(view: View, keys: ParkedKeys) -> list[Step]:
    """Return the write steps that save suspended unlock and recovery keys in store format 2."""
    return _write(view, PARKED_KEYS_ID, keys if keys != ParkedKeys() else None)


def drop_parked_unlock_keys(view: View, keys: Collection[UnlockKeyEntry]) -> list[Step]:
    """Return the write steps that delete the parked unlock keys that match any of `keys`.

    Two keys match if they have the same name or the same public key.
    """
    parked = _get_parked_keys(view)
    others = without_superseded(parked.unlock_keys, keys)
    return park_keys(view, replace(parked, unlock_keys=others))


def drop_parked_recovery_key(view: View, key_id: str) -> list[Step]:
    """Return the write steps that delete a suspended recovery key saved in store format 2."""
    parked = _get_parked_keys(view)
    others = tuple(key for key in parked.recovery_keys if key.id != key_id)
    return park_keys(view, replace(parked, recovery_keys=others))


def without_superseded(
    waiting: Iterable[UnlockKeyEntry], keys: Collection[UnlockKeyEntry]
) -> tuple[UnlockKeyEntry, ...]:
    """Return the unlock keys in `waiting` whose name and public key do not occur in `keys`."""
    return tuple(
        old
        for old in waiting
        if not any(old.name == key.name or old.public_key == key.public_key for key in keys)
    )


def _get_parked_keys(view: View) -> ParkedKeys:
    parked = _read(view, PARKED_KEYS_ID, ParkedKeys)
    cluster = view.cluster[CLUSTER_ID].record
    # New authorities end all keys, and need format 3: so they are newer than any parked key.
    if parked is None or cluster.former_authorities:
        return ParkedKeys()
    newer = (*cluster.unlock_keys, *cluster.waiting_unlock_keys)
    return replace(parked, unlock_keys=without_superseded(parked.unlock_keys, newer))


def decode_parked(record: NameRecord, content: type[_Parked]) -> _Parked:
    """Decode the JSON that is parked in `record`, as an instance of the class `content`.

    Raises OpenFailed if the JSON is malformed.
    """
    return decode_nested(record.owner, content)


def _read(view: View, record_id: str, content: type[_Parked]) -> _Parked | None:
    # A damaged record gives no right, and must not prevent the removal of an operator or a key.
    stored = view.names.get_intact(record_id)
    return None if stored is None else decode_parked(stored.record, content)


def _write(view: View, record_id: str, parked: ParkedKeys | _ParkedTeam | None) -> list[Step]:
    stored = view.names.get_intact(record_id)
    if parked is None:
        return [] if stored is None else [Remove(stored)]
    record = NameRecord(id=record_id, owner=encode_nested(parked))
    return [Create(record) if stored is None else Replace(stored, record)]
