"""Moves the suspended rights that store format 2 kept in name records into their fields. Pure.

After a restore, team memberships and keys are suspended until an admin admits them. Format 2 had no
fields for that, so the rights were *parked*: stored as JSON in the `owner` field of special
`NameRecord`s. A team or key may have changed since, which makes its parked right obsolete. Such a
right is dropped. Source: docs/design/stored-data.md.
"""

from collections.abc import Iterator
from typing import Final

import msgspec
from msgspec.structs import replace

from strongroom.cluster.control.rules.rights.waiting_rights import (
    get_present_operator,
    without_superseded,
)
from strongroom.cluster.store.records.cluster import CLUSTER_ID, RecoveryKeyRecord, UnlockKeyEntry
from strongroom.cluster.store.records.codec import decode_nested
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import (
    Level,
    NameRecord,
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


def find_teams(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield one change for each team with parked members or groups."""
    for stored in view.teams.intact():
        if (name := view.names.get_intact(_team_id(team := stored.record))) is not None:
            parked = _get_parked_team(view, team)
            members = parked.members | team.waiting_members
            groups = parked.groups | team.waiting_groups
            after = replace(team, waiting_members=members, waiting_groups=groups)
            yield Replace(stored, after), Remove(name)


def find_keys(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield the change for the parked unlock keys and recovery keys, if there are any."""
    if (name := view.names.get_intact(PARKED_KEYS_ID)) is not None:
        keys, cluster = _get_parked_keys(view), view.cluster[CLUSTER_ID]
        waiting = (*keys.unlock_keys, *cluster.record.waiting_unlock_keys)
        yield (
            Replace(cluster, replace(cluster.record, waiting_unlock_keys=waiting)),
            *(Create(key) for key in keys.recovery_keys if key.id not in view.recovery_keys),
            Remove(name),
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


def _get_parked_keys(view: View) -> ParkedKeys:
    parked = _read(view, PARKED_KEYS_ID, ParkedKeys)
    cluster = view.cluster[CLUSTER_ID].record
    # New authorities end all keys, and need format 3: so they are newer than any parked key.
    if parked is None or cluster.former_authorities:
        return ParkedKeys()
    newer = (*cluster.unlock_keys, *cluster.waiting_unlock_keys)
    return replace(parked, unlock_keys=without_superseded(parked.unlock_keys, newer))


def decode_parked[Parked: (ParkedKeys, _ParkedTeam)](
    record: NameRecord, content: type[Parked]
) -> Parked:
    """Decode the JSON that is parked in `record`, as an instance of the class `content`.

    Raises OpenFailed if the JSON is malformed.
    """
    return decode_nested(record.owner, content)


def _read[Parked: (ParkedKeys, _ParkedTeam)](
    view: View, record_id: str, content: type[Parked]
) -> Parked | None:
    stored = view.names.get_intact(record_id)
    return None if stored is None else decode_parked(stored.record, content)
