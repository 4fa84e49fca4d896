"""Finds what a team still reaches through other labels after it has lost a grant. Pure.

Who controls an object can add a second label that they control, and even remove the first. The
object then stays in their reach when the grant for the first label is withdrawn. So a label that a
team's member removes is recorded with the object's name, and a withdrawal names the objects that
have or had the label.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.control.callers import granted, teams_of
from strongroom.cluster.control.policy import Principal, Role, level_on, scopes_of
from strongroom.cluster.protocol.api.teams import ReachedObject, RemainingReach
from strongroom.cluster.seal.keyring import FORMAT_3
from strongroom.cluster.store.indexes import label_of, use_of
from strongroom.cluster.store.records.members import Level, TeamRecord, name_id
from strongroom.cluster.store.records.secrets import ConfigRecord, SecretRecord
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View

MOST_NAMED: Final = 200
"""The response is stored with its request, so its size is limited."""

_Labelled = SecretRecord | ConfigRecord | ServiceRecord
_Label = tuple[str, str]


def record_former_labels(view: View, principal: Principal, steps: Sequence[Step]) -> list[Step]:
    """Return the steps that record which labels of their grants the caller removes in `steps`."""
    if not principal.grants or view.format < FORMAT_3:
        return []
    recorded: list[Step] = []
    for step in steps:
        if not isinstance(step, Replace) or not isinstance(step.record, _Labelled):
            continue
        removed = use_of(step.stored.record)[0].items() - use_of(step.record)[0].items()
        texts = {"=".join(label) for label in removed if label in principal.grants}
        name_entry = view.names.get(name_id(step.record.kind, step.record.name)) if texts else None
        if name_entry is not None:
            former = tuple(sorted({*name_entry.record.former_labels, *texts}))
            recorded.append(Replace(name_entry, replace(name_entry.record, former_labels=former)))
    return recorded


def find_remaining_reach(view: View, before: TeamRecord, after: TeamRecord) -> RemainingReach:
    """Return the objects of each lost grant on which the team, or one of its people, has a higher
    level than the change leaves them."""
    found: dict[tuple[str, str], ReachedObject] = {}
    for rights, lost, operators in _losses(view, before, after):
        for record in _in_reach(view, rights):
            labels = use_of(record)[0]
            level = level_on(rights, labels)
            name_entry = view.names.get(name_id(record.kind, record.name))
            former = name_entry.record.former_labels if name_entry is not None else ()
            had = {*labels.items(), *map(label_of, former)}
            if not any(level > rights.grants.get(label, Level.NONE) for label in had & lost):
                continue
            kind = record.kind.value
            entry = found.get((kind, record.name))
            if entry is None:
                found[kind, record.name] = {
                    "kind": kind,
                    "name": record.name,
                    "level": str(level),
                    "through": _giving(rights, labels, level),
                    "operators": list(operators),
                }
            elif entry["operators"]:
                entry["level"] = str(max(level, Level[entry["level"].upper()]))
                entry["through"] |= _giving(rights, labels, level)
                entry["operators"] += operators
    if not found:
        return {}
    named = [found[key] for key in sorted(found)[:MOST_NAMED]]
    return {"still_reached": named, "still_reached_more": len(found) - len(named)}


def _losses(
    view: View, before: TeamRecord, after: TeamRecord
) -> Iterator[tuple[Principal, frozenset[_Label], list[str]]]:
    """Yield the remaining rights and the lost labels of the team, then of its people, by name."""
    was, now = ({label_of(k): v for k, v in one.grants.items()} for one in (before, after))
    if lost := _lowered(was, now):
        yield Principal(None, "", Role.MEMBER, {}, now), lost, []
    alike: dict[object, tuple[Principal, frozenset[_Label], list[str]]] = {}
    for operator in sorted((one.record for one in view.operators.values()), key=lambda o: o.id):
        teams = [stored.record for stored in teams_of(view, operator)]
        if operator.removed_at is not None or all(team.id != before.id for team in teams):
            continue
        grants = granted((after if team.id == after.id else team for team in teams), operator)
        if lost := _lowered(granted(teams, operator), grants):
            rights = Principal(None, "", Role(operator.role.value), operator.labels, grants)
            key = (rights.role, frozenset(rights.labels.items()), frozenset(grants.items()), lost)
            alike.setdefault(key, (rights, lost, []))[2].append(operator.id)
    yield from alike.values()


def _lowered(before: Mapping[_Label, Level], after: Mapping[_Label, Level]) -> frozenset[_Label]:
    return frozenset(one for one, level in before.items() if after.get(one, Level.NONE) < level)


def _in_reach(view: View, rights: Principal) -> Iterator[_Labelled]:
    scopes = scopes_of(rights)
    yield from (one.record for one in view.secrets.by_name(scopes=scopes))
    yield from (one.record for one in view.configs.by_name(scopes=scopes))
    yield from (one.record for one in view.services.by_name(scopes=scopes))


def _giving(rights: Principal, labels: Mapping[str, str], level: Level) -> dict[str, str]:
    """Return the labels of an object that give `level`: of grants, or else a deployer's own."""
    grants = {k: v for k, v in labels.items() if rights.grants.get((k, v)) is level}
    return grants or dict(rights.labels)
