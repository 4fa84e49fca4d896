"""Finds the services that use a secret or config. Pure.

Labels decide who may manage a secret, but not where it is delivered. So a deployer can lose access
to a secret while their services still receive it. An operator who removes such a label must decide
whether those services keep the secret.

Results and messages name only the services that the requesting operator may view. Hidden services
are only counted.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import msgspec

from strongroom.cluster.control.callers import TEAM_ROLES, granted, teams_of
from strongroom.cluster.control.policy import Principal, Role, in_reach
from strongroom.cluster.protocol.api.usage import Usage
from strongroom.cluster.protocol.errors import Conflict, PermissionDenied, Reason
from strongroom.cluster.protocol.ids import SecretId, ServiceId
from strongroom.cluster.store.indexes import label_of
from strongroom.cluster.store.records.members import Level, TeamRecord
from strongroom.cluster.store.records.secrets import ConfigRecord, VersionedRecord
from strongroom.cluster.store.records.services import ServiceRecord, inserted_reference
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import Stored, View

MAX_DROPPED_ROLLBACKS: Final = 64
"""The maximum number of services that can lose their rollback when a secret is removed.

A service cannot roll back to settings that use a removed secret. So those previous settings are
deleted together with the secret. All of that must fit in one transaction.
"""
_NAMED: Final = 5

_Labels = frozenset[tuple[str, str]]


def services_in_reach(
    principal: Principal, services: Iterable[ServiceRecord]
) -> tuple[list[ServiceRecord], int]:
    """Return the services that `principal` may view, and the number of hidden services.

    The visible services are sorted by name.
    """
    found = list(services)
    visible = [service for service in found if in_reach(principal, service.spec.labels)]
    return sorted(visible, key=lambda service: service.name), len(found) - len(visible)


def referring_services(view: View, principal: Principal, secret_id: SecretId) -> Usage:
    """Return the names of the services that refer to a secret or config.

    Services that are hidden from `principal` are counted, but not named.
    """
    referring = view.services_referring_to(secret_id)
    if not referring:  # the usual case in a long list
        return {"used_by": [], "used_by_others": 0}
    visible, others = services_in_reach(principal, (stored.record for stored in referring))
    usage: Usage = {"used_by": [service.name for service in visible], "used_by_others": others}
    former = (stored.record for stored in rollback_only_services(view, secret_id))
    visible, others = services_in_reach(principal, former)
    if visible:
        usage["rollback_only"] = [service.name for service in visible]
    if others:
        usage["rollback_only_others"] = others
    return usage


def rollback_only_services(view: View, secret_id: SecretId) -> list[Stored[ServiceRecord]]:
    """Return the services that would need a secret or config only after a rollback."""
    holding = {service.id for service in holding_services(view, secret_id)}
    referring = view.services_referring_to(secret_id)
    return [stored for stored in referring if stored.record.id not in holding]


def removal_obstacle(
    view: View, principal: Principal, secret_id: SecretId, more: Sequence[str] = ()
) -> str:
    """Return a text that lists what prevents removing a secret or config; "" if nothing does.

    The text lists:

    - services that use it;
    - services that would use it again if an unfinished update were rolled back;
    - tasks of removed services, if their nodes may still have the file;
    - the items in `more`.
    """
    visible, others = services_in_reach(principal, holding_services(view, secret_id))
    uses = [_describe_use(service, secret_id) for service in visible]
    return _join_names([*uses, *_orphan_tasks(view, secret_id), *more], others)


def advise_release(view: View, principal: Principal, source: VersionedRecord) -> str:
    """Return advice on what an operator must do before a secret or config can be removed."""
    visible, _ = services_in_reach(principal, holding_services(view, SecretId(source.id)))
    if not visible:
        return "update or remove these first"
    advice = _advise_removal(view, visible[0], source, "detach it")
    return advice if len(visible) == 1 else f"{advice}, then detach it from each other service"


def name_services(principal: Principal, services: Iterable[Stored[ServiceRecord]]) -> str:
    """Format the names of `services` for a message.

    Services that are hidden from `principal` are counted, but not named.
    """
    visible, others = services_in_reach(principal, (stored.record for stored in services))
    return _join_names([f"service {service.name!r}" for service in visible], others)


def drop_rollbacks(principal: Principal, services: Sequence[Stored[ServiceRecord]]) -> list[Step]:
    """Return write steps to delete the previous settings of `services`.

    The services can then no longer be rolled back. Raises PermissionDenied unless `principal`
    controls all of them, and Conflict if there are more than `MAX_DROPPED_ROLLBACKS`.
    """
    foreign = [
        stored
        for stored in services
        if not in_reach(principal, stored.record.spec.labels, Level.CONTROL)
    ]
    if foreign:
        raise PermissionDenied(
            f"you may not drop the rollback of {name_services(principal, foreign)}; ask an admin"
        )
    if len(services) > MAX_DROPPED_ROLLBACKS:
        raise Conflict(
            f"one removal drops at most {MAX_DROPPED_ROLLBACKS} rollbacks; first update or remove "
            f"{len(services) - MAX_DROPPED_ROLLBACKS} of the services"
        )
    return [
        Replace(stored, msgspec.structs.replace(stored.record, previous_spec=None))
        for stored in services
    ]


def check_label_change(
    view: View, principal: Principal, source: VersionedRecord, labels: Mapping[str, str]
) -> None:
    """Check that the labels of `source`, a secret or config, may be changed to `labels`.

    Raises Conflict if a service uses `source`, and an owner of that service would lose access to
    `source`.
    """
    holding = list(holding_services(view, SecretId(source.id)))
    lost = [
        party
        for party in (find_parties(view) if holding else ())
        if in_reach(party, source.labels, Level.USE) and not in_reach(party, labels, Level.USE)
    ]
    visible, others = services_in_reach(
        principal,
        (
            service
            for service in holding
            if any(in_reach(party, service.spec.labels, Level.CONTROL) for party in lost)
        ),
    )
    if not visible and not others:
        return
    kind = source.kind.value
    users = _join_names([f"service {service.name!r}" for service in visible], others)
    advice = (
        _advise_removal(view, visible[0], source, "remove it")
        if visible
        else f"remove it first with `strongroom service update SERVICE --{kind}-rm {source.name}`"
    )
    raise Conflict(
        f"{kind} {source.name!r} is used by {users}, whose operators would lose access: let the "
        f"services keep it with --keep-services, or {advice}",
        reason=Reason.SERVICES_LOSE_ACCESS,
    )


def is_handed_back(
    view: View, principal: Principal, before: Mapping[str, str], after: Mapping[str, str]
) -> bool:
    """Return whether a change of labels merely leaves a shared object to its other owners.

    Operators normally cannot give up control of an object. But they also cannot delete it while
    someone else's service uses it, so it could fill their quota forever. Giving it up is therefore
    allowed on two conditions:

    - The change only removes labels of the operator's own projects.
    - Some other team or deployer still controls the object.

    `before` and `after` are the object's old and new labels.
    """
    return (
        after.items() < before.items()
        and all(
            in_reach(principal, dict([label]), Level.CONTROL)
            and view.project_use.project_with(label) is not None
            for label in before.items() - after.items()
        )
        and not in_reach(principal, after, Level.CONTROL)
        and any(in_reach(party, after, Level.CONTROL) for party in find_parties(view))
    )


def check_team_change(view: View, before: TeamRecord, after: TeamRecord) -> None:
    """Check that a team may be changed from `before` to `after`.

    Raises Conflict if a service has a secret that none of the service's owners could use after the
    change. The same applies to configs.
    """
    were, will_be = _Owners(find_parties(view)), _Owners(find_parties(view, after))
    lost: dict[str, tuple[ServiceRecord, VersionedRecord]] = {}
    judged: dict[tuple[_Labels, _Labels], bool] = {}
    for service, source in _sources_used_by(view, before):
        labels = (frozenset(service.spec.labels.items()), frozenset(source.labels.items()))
        if labels not in judged:
            judged[labels] = were.may_use(*labels) and not will_be.may_use(*labels)
        if judged[labels]:
            lost.setdefault(service.name, (service, source))
    if not lost:
        return
    advice = _advise_removal(view, *next(iter(lost.values())), "take these away")
    more = len(lost) - _NAMED
    names = ", ".join([*list(lost)[:_NAMED], *([f"{more} more"] if more > 0 else [])])
    raise Conflict(
        f"services would keep secrets or configs that their teams may no longer use: {names}; let "
        f"them with --keep-services, or {advice}",
        reason=Reason.SERVICES_LOSE_ACCESS,
    )


def _advise_removal(view: View, service: ServiceRecord, source: VersionedRecord, verb: str) -> str:
    """Return advice on how to detach `source`, a secret or config, from a service.

    `verb` holds the opening words, such as "remove it". If only an unfinished update still needs
    `source`, the advice is to finish that update instead.
    """
    if not _refers(service, SecretId(source.id)):
        return (
            f"first finish the update of service {service.name}, which can still be rolled back "
            f"to a spec with {source.name}; see `strongroom rollout ls`"
        )
    flags = [f"--{source.kind.value}-rm {source.name}"]
    flags += [f"--config-rm {name}" for name in _templates_inserting(view, service, source)]
    return f"{verb} first with `strongroom service update {service.name} {' '.join(flags)}`"


def _templates_inserting(view: View, service: ServiceRecord, source: VersionedRecord) -> list[str]:
    """Return the names of a service's templates that have a placeholder for `source`."""
    references, is_config = service.spec.references, isinstance(source, ConfigRecord)
    names = set()
    for reference in references:
        stored = view.source(reference.secret_id)
        if stored is None or not isinstance(config := stored.record, ConfigRecord):
            continue
        for name in config.template_configs if is_config else config.template or ():
            inserted = inserted_reference(references, name, config=is_config)
            if inserted is not None and inserted.secret_id == source.id:
                names.add(config.name)
    return sorted(names)


def _sources_used_by(
    view: View, team: TeamRecord
) -> Iterable[tuple[ServiceRecord, VersionedRecord]]:
    """Yield the (service, source) pairs that a change to `team` could affect.

    A source is a secret or config that the service uses. A pair is included if the team has a grant
    for at least one of the two.
    """
    scopes = [{key: value} for key, value in map(label_of, team.grants)]
    for table in (view.secrets, view.configs):
        for source in table.by_name(scopes=scopes):
            for service in holding_services(view, SecretId(source.record.id)):
                yield service, source.record
    for stored in view.services.by_name(scopes=scopes):
        for reference in stored.record.spec.references:
            used = view.source(reference.secret_id)
            if used is not None:
                yield stored.record, used.record


class _Owners:
    """Finds the owners of services: the principals in `parties` who control them."""

    def __init__(self, parties: Sequence[Principal]) -> None:
        self._parties = parties
        self._of_service: dict[_Labels, list[Principal]] = {}
        """A cache by a service's labels. Few parties own a service, and it has many secrets."""

    def may_use(self, service: _Labels, source: _Labels) -> bool:
        """Return whether any owner of a service is allowed to use a certain secret or config.

        `service` holds the service's labels, and `source` those of the object to be used.
        """
        if service not in self._of_service:
            labels = dict(service)
            self._of_service[service] = [
                party for party in self._parties if in_reach(party, labels, Level.CONTROL)
            ]
        return any(in_reach(owner, dict(source), Level.USE) for owner in self._of_service[service])


def find_parties(view: View, changed: TeamRecord | None = None) -> list[Principal]:
    """Return a `Principal` for every team, team member and deployer.

    Parties with identical rights are listed only once. To preview a change to a team, pass the
    team's new record as `changed`.
    """
    teams = {stored.record.id: stored.record for stored in view.teams.values()}
    if changed is not None:
        teams[changed.id] = changed
    found = [
        Principal(None, "", Role.MEMBER, {}, {label_of(k): v for k, v in team.grants.items()})
        for team in teams.values()
    ]
    # Removed deployers too: their programs still run, and may send the secret anywhere.
    for stored in view.operators.values():
        operator = stored.record
        if operator.role in TEAM_ROLES:
            grants = granted((teams[team.record.id] for team in teams_of(view, operator)), operator)
            role = Role(operator.role.value)
            found.append(Principal(None, "", role, operator.labels, grants))
    return list({_rights(party): party for party in found}.values())


def _rights(party: Principal) -> tuple[object, ...]:
    return party.role, frozenset(party.labels.items()), frozenset(party.grants.items())


def holding_services(view: View, secret_id: SecretId) -> Iterable[ServiceRecord]:
    """Yield the services that use a secret.

    A service also counts if rolling back its unfinished update would bring the secret back.
    """
    with_earlier_spec = view.holds.services_holding(secret_id)
    for stored in view.services_referring_to(secret_id):
        service = stored.record
        if _refers(service, secret_id) or ServiceId(service.id) in with_earlier_spec:
            yield service


def _refers(service: ServiceRecord, secret_id: SecretId) -> bool:
    return any(reference.secret_id == secret_id for reference in service.spec.references)


def _join_names(words: Sequence[str], others: int) -> str:
    if not words:
        services = "service" if others == 1 else "services"
        return f"{others} {services} outside your labels" if others else ""
    return f"{', '.join(words)} and {others} more" if others else ", ".join(words)


def _describe_use(service: ServiceRecord, secret_id: SecretId) -> str:
    if _refers(service, secret_id):
        return f"service {service.name!r}"
    return f"an unfinished update of service {service.name!r} (see `strongroom rollout ls`)"


def _orphan_tasks(view: View, secret_id: SecretId) -> list[str]:
    """Return the tasks of removed services whose node may still have the secret."""
    names = []
    for stored in view.tasks.values():
        task = stored.record
        if view.services.get(task.service_id) is not None:
            continue
        receipts = view.receipts_of_task(task.service_id, task.node_id)
        if any(r.record.secret_id == secret_id and r.record.dropped_at is None for r in receipts):
            node = view.nodes.get(task.node_id)
            names.append(f"a task on node {node.record.name if node else task.node_id!r}")
    return names
