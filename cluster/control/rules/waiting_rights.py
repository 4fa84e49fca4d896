"""Suspends the rights in a store that may lack their removal, and lists them for admission. Pure.

A backup, and the survivor of a lost quorum, do not know what was removed later. So nothing in them
gives access until an admin admits it:

    right                    while it waits                  before format 3
    operator (restore only)  `OperatorRecord.waits`          the same
    identity provider        has another record id           the same
    team member or group     in `waiting_members`, `_groups` removed; its command adds it again
    recovery or unlock key   nothing is sealed to it         removed; its command creates a new one
    signing key, signature   `waiting`                       do not exist

A team's grants stay: they give nothing without a member, and each member is listed with them.
Source: docs/how-to/restored-rights.md.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from itertools import count
from typing import Final, NamedTuple

from msgspec.structs import replace

from strongroom.cluster.control.callers import TEAM_ROLES
from strongroom.cluster.control.rules.leftovers import describe_origin
from strongroom.cluster.protocol.api.rights import Right
from strongroom.cluster.seal.kept_key import key_id
from strongroom.cluster.seal.keyring import FORMAT_3
from strongroom.cluster.store.records import (
    CLUSTER_ID,
    SIGN_ON_ID,
    WAITING_SIGN_ON_ID,
    ImageSignatureRecord,
    Level,
    OperatorRecord,
    RecoveryKeyRecord,
    SigningKeyRecord,
    SignOnRecord,
    TeamRecord,
    UnlockKeyEntry,
)
from strongroom.cluster.store.steps import Create, Remove, Replace, Step
from strongroom.cluster.store.view import View

_ADMIT: Final = ("backup", "rights", "admit")


class Suspension(NamedTuple):
    """The steps that suspend all rights, in any number of transactions."""

    steps: list[Step]
    removed: list[Right]
    """The rights that the store's format cannot retain, with commands that create them again."""


def suspend_rights(view: View, now_s: float, unlock_key: UnlockKeyEntry | None) -> Suspension:
    """Return the suspension of every right that is not a certificate or a join token.

    `unlock_key`: the only key that stays valid; None leaves the unlock keys as they are.
    """
    suspension = Suspension([], [])
    if (provider := view.sign_on.get(SIGN_ON_ID)) is not None:
        waiting = replace(provider.record, id=WAITING_SIGN_ON_ID)
        earlier = view.sign_on.get(WAITING_SIGN_ON_ID)
        write = Create(waiting) if earlier is None else Replace(earlier, waiting)
        suspension.steps.extend((Remove(provider), write))
    _suspend_memberships(view, suspension)
    _suspend_recovery_keys(view, suspension)
    _suspend_unlock_keys(view, suspension, unlock_key)
    for key in view.signing_keys.values():
        if key.record.removed_at is None:
            waits = _get_operator(view, key.record.operator) is not None
            suspended = replace(key.record, removed_at=now_s, waiting=waits)
            suspension.steps.append(Replace(key, suspended))
    for signature in view.image_signatures.values():
        if signature.record.counts:
            suspension.steps.append(Replace(signature, replace(signature.record, waiting=True)))
    return suspension


def _get_operator(view: View, name: str) -> OperatorRecord | None:
    """Return an operator who has access or waits for it."""
    stored = view.operators.get(name)
    if stored is None or not (stored.record.removed_at is None or stored.record.waits):
        return None
    return stored.record


def _suspend_memberships(view: View, suspension: Suspension) -> None:
    for stored in view.teams.values():
        team = stored.record
        members = {
            name: level
            for name, level in (team.waiting_members | team.members).items()
            if (operator := _get_operator(view, name)) and operator.role in TEAM_ROLES
        }
        groups = team.waiting_groups | team.groups
        empty = replace(team, members={}, groups={})
        waiting = replace(empty, waiting_members=members, waiting_groups=groups)
        suspension.steps.append(Replace(stored, waiting if view.format >= FORMAT_3 else empty))
        if view.format < FORMAT_3:
            suspension.removed.extend(_list_memberships(waiting, is_stored=False))


def _suspend_recovery_keys(view: View, suspension: Suspension) -> None:
    for stored in view.recovery_keys.values():
        if view.format >= FORMAT_3:
            suspension.steps.append(Replace(stored, replace(stored.record, waiting=True)))
        else:
            suspension.steps.append(Remove(stored))
            command = ("backup", "key", "create", "--output", "recovery.key")
            suspension.removed.append(_replaced(_show_recovery_key(view, stored.record), command))


def _suspend_unlock_keys(view: View, suspension: Suspension, valid: UnlockKeyEntry | None) -> None:
    stored = view.cluster[CLUSTER_ID]
    cluster = replace(stored.record, root_key_fresh=False)
    if valid is not None:
        keys = (*cluster.waiting_unlock_keys, *cluster.unlock_keys)
        others = tuple(key for key in keys if key.public_key != valid.public_key)
        cluster = replace(cluster, unlock_keys=(valid,), unlock_verifier=valid.verifier)
        if view.format >= FORMAT_3:
            cluster = replace(cluster, waiting_unlock_keys=others)
        else:
            for key in others:
                command = ("key", "unlock", "add", key.name, "--output", f"{key.name}.key")
                suspension.removed.append(_replaced(_show_unlock_key(view, key), command))
    suspension.steps.append(Replace(stored, cluster))


def _replaced(key: Right, command: Iterable[str]) -> Right:
    text = f"{key['description']}; this store's format cannot retain it, so this creates a new key"
    return {**key, "description": text, "command": list(command)}


def choose_unlock_key_name(view: View, preferred: str) -> str:
    """Return a name for a new unlock key that no valid or waiting key has."""
    cluster = view.cluster[CLUSTER_ID].record
    taken = {key.name for key in (*cluster.unlock_keys, *cluster.waiting_unlock_keys)}
    if preferred not in taken:
        return preferred
    return next(name for number in count(1) if (name := f"restored-{number}") not in taken)


def list_waiting_rights(view: View) -> list[Right]:
    """Return the rights that wait in the store, operators first: other rights need them."""
    operators = (stored.record for stored in view.operators.values() if stored.record.waits)
    rights = [_show_operator(view, one) for one in sorted(operators, key=lambda one: one.id)]
    if (provider := view.sign_on.get(WAITING_SIGN_ON_ID)) is not None:
        rights.append(_show_provider(view, provider.record))
    for team in sorted((stored.record for stored in view.teams.values()), key=lambda one: one.id):
        rights += _list_memberships(team, is_stored=True)
    for stored in view.recovery_keys.values():
        if stored.record.waiting:
            rights.append(_show_recovery_key(view, stored.record))
    cluster = view.cluster[CLUSTER_ID].record
    rights += [_show_unlock_key(view, key) for key in cluster.waiting_unlock_keys]
    for key in view.signing_keys.values():
        if key.record.waiting:
            rights.append(_show_signing_key(key.record))
    signatures = (stored.record for stored in view.image_signatures.values())
    return [*rights, *_list_signatures([one for one in signatures if is_waiting(one)])]


def is_waiting(signature: ImageSignatureRecord) -> bool:
    """Return whether a signature counts once it is admitted."""
    return signature.waiting and signature.withdrawn_at is None


def _right(right_id: str, description: str, *command: str) -> Right:
    return {
        "id": right_id,
        "kind": right_id.partition("/")[0],
        "description": description,
        "command": list(command or (*_ADMIT, right_id)),
    }


def _show_operator(view: View, operator: OperatorRecord) -> Right:
    name = operator.id
    text = f"operator {name} ({operator.role.value})"
    if operator.person is not None:
        text += f", who signs on at {operator.person.issuer}"
        return _right(f"operator/{name}", text, "operator", "admit", name)
    labels = (word for pair in operator.labels.items() for word in ("--label", "=".join(pair)))
    return _right(
        f"operator/{name}",
        f"{text}{describe_origin(view, operator.created_by)}; give them the token",
        *("operator", "add", name, "--role", operator.role.value, *labels),
        *("--output", f"{name}.token"),
    )


def _show_provider(view: View, provider: SignOnRecord) -> Right:
    text = f"sign-on at {provider.place}{describe_origin(view, provider.created_by)}"
    text += "; it admits everybody there whom this cluster does not know"
    for required in (provider.required_groups, provider.required_domains):
        if required:
            text += f", if in {' or '.join(required)}"
    if provider.admin_group:
        text += f", those in group {provider.admin_group} as admins"
    return _right("sign-on", text)


def _list_memberships(team: TeamRecord, *, is_stored: bool) -> Iterator[Right]:
    for what, levels in (("member", team.waiting_members), ("group", team.waiting_groups)):
        for name, level in levels.items():
            text = f"{what} {name} of team {team.id}, with {_describe_grants(team.grants, level)}"
            command = () if is_stored else ("team", "update", team.id, f"--{what}={name}:{level}")
            yield _right(f"team/{team.id}/{what}/{name}", text, *command)


def _describe_grants(grants: Mapping[str, Level], highest: Level) -> str:
    return ", ".join(f"{label}:{min(one, highest)}" for label, one in grants.items()) or "no grant"


def _show_recovery_key(view: View, key: RecoveryKeyRecord) -> Right:
    text = f"recovery key {key.id}{describe_origin(view, key.created_by)}"
    return _right(f"recovery-key/{key.id}", text)


def _show_unlock_key(view: View, key: UnlockKeyEntry) -> Right:
    text = f"unlock key {key.name} ({key_id(key.public_key)})"
    return _right(f"unlock-key/{key.name}", text + describe_origin(view, key.created_by))


def _show_signing_key(key: SigningKeyRecord) -> Right:
    text = f"signing key {key.fingerprint} of {key.operator}"
    return _right(f"signing-key/{key.operator}/{key.id}", text)


def _list_signatures(signatures: list[ImageSignatureRecord]) -> Iterator[Right]:
    for signer, number in sorted(Counter(one.signer for one in signatures).items()):
        teams = sorted({team for one in signatures if one.signer == signer for team in one.teams})
        yield _right(
            f"signatures/{signer}",
            f"image signatures of {signer} for team {', '.join(teams)}: {number}; first withdraw "
            "those again that were withdrawn later",
        )
