"""Previews which containers lose their files if a signature or a signing policy changes. Pure.

The preview is an estimate, based on the images that the nodes last reported. After the change, each
agent decides for itself which containers lose their files.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from strongroom.cluster.control.policy import Principal, in_reach
from strongroom.cluster.control.rules.delivery.delivery import Needs, explain_unplaceable
from strongroom.cluster.protocol.api import signing as api
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.store import signing
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import name_id
from strongroom.cluster.store.records.services import ServiceRecord, TaskRecord
from strongroom.cluster.store.records.signing import SigningPolicyRecord
from strongroom.cluster.store.view import View


class _Affected(NamedTuple):
    """A service that a planned change to signatures or to a signing policy would affect.

    `teams` holds the teams whose signatures the service's images might lack after the change.
    """

    service: ServiceRecord
    teams: set[str]


def preview_withdrawal(view: View, principal: Principal, ids: Collection[str]) -> api.Impact:
    """Return the services and containers affected if the signatures in `ids` are withdrawn."""
    withdrawn = view.image_signatures.intact(frozenset(ids))
    remaining: dict[str, set[str]] = {}
    lost: dict[str, set[str]] = {}
    for team in {team for stored in withdrawn for team in stored.record.teams}:
        signatures = view.signatures_of_team(team)
        others = (signature for signature in signatures if signature.id not in ids)
        remaining[team] = set(signing.team_signatures(team, others).signed)
        lost[team] = set(signing.team_signatures(team, signatures).signed) - remaining[team]
    affected: dict[str, _Affected] = {}
    for stored in view.signing_policies.intact():
        if teams := {team for team in stored.record.teams if lost.get(team)}:
            for service in _list_services_under(view, stored.record):
                affected.setdefault(service.id, _Affected(service, set())).teams.update(teams)

    def loses_files(team: str, digests: Sequence[str]) -> bool:
        return remaining[team].isdisjoint(digests) and not lost[team].isdisjoint(digests)

    visible = [
        entry for entry in affected.values() if in_reach(principal, entry.service.spec.labels)
    ]
    services = [_service_response(view, entry, loses_files) for entry in _by_name(visible)]
    return {"services": services, "hidden_services": len(affected) - len(visible)}


def find_other_digests(view: View, principal: Principal, digests: set[str]) -> set[str]:
    """Find the running images that have one of `digests`, and return all their digests.

    One image can have several digests. Only the nodes' reports show which belong to the same image.

    Services that are hidden from `principal` are skipped. Their images' digests must stay hidden
    too, because a digest lets an operator look up signatures.
    """
    found: set[str] = set()
    for service in view.services.intact():
        if not in_reach(principal, service.record.spec.labels):
            continue
        for task in _tasks(view, service.record):
            status = view.task_statuses.get_intact(task.id)
            for volume in status.record.volumes if status is not None else ():
                for image_digests in volume.images.values():
                    if not digests.isdisjoint(image_digests):
                        found.update(image_digests)
    return found


def preview_policy(view: View, policy: SigningPolicyRecord, added: set[str]) -> api.Impact:
    """Preview the effect on services if the teams in `added` become signers in `policy`.

    Images would then need a signature from each of these teams too. The result is not filtered by
    access rights, so only an admin may see it.
    """
    signed = {t: set(signing.team_signatures(t, view.signatures_of_team(t)).signed) for t in added}

    def loses_files(team: str, digests: Sequence[str]) -> bool:
        return signed[team].isdisjoint(digests)

    affected = [
        _Affected(service, added) for service in _list_services_under(view, policy) if added
    ]
    services: list[api.AffectedService] = [
        {
            **_service_response(view, entry, loses_files),
            "unsupported_nodes": _unsupported_nodes(view, entry.service),
        }
        for entry in _by_name(affected)
    ]
    return {"services": services, "hidden_services": 0}


def _list_services_under(view: View, policy: SigningPolicyRecord) -> Iterator[ServiceRecord]:
    """Yield the services to which `policy` applies.

    A policy on a service applies to that service. A policy on a secret applies to each service that
    uses the secret or still has its file.
    """
    for service in signing.services_under(view, policy):
        names = set(signing.secrets_referred_to(service))
        for task in _tasks(view, service):
            names.update(signing.secrets_held(view, service.id, task.node_id))
        ids = {name_id(Kind.SECRET, name) for name in names}
        if policy.subject_kind is Kind.SERVICE or policy.id in ids:
            yield service


def _service_response(
    view: View, affected: _Affected, loses_files: Callable[[str, Sequence[str]], bool]
) -> api.AffectedService:
    tasks = {_node_name(view, task): task for task in _tasks(view, affected.service)}
    containers: list[api.AffectedContainer] = []
    for node, task in sorted(tasks.items()):
        status = view.task_statuses.get_intact(task.id)
        for volume in status.record.volumes if status is not None else ():
            for container in volume.containers:
                digests = volume.images.get(container)
                if not digests or any(loses_files(team, digests) for team in affected.teams):
                    containers.append(
                        {
                            "node": node,
                            "volume": volume.name,
                            "container": container,
                            "loses_files": True if digests else None,
                        }
                    )
    return {"name": affected.service.name, "nodes": sorted(tasks), "containers": containers}


def _unsupported_nodes(view: View, service: ServiceRecord) -> list[str]:
    signed = Needs(has_policy=True)
    return sorted(
        _node_name(view, task)
        for task in _tasks(view, service)
        if (status := view.node_statuses.get_intact(task.node_id)) is None
        or (node := view.nodes.get_intact(task.node_id)) is None
        or explain_unplaceable(signed, node.record, bool(status.record.checks_images))
    )


def _tasks(view: View, service: ServiceRecord) -> list[TaskRecord]:
    return [stored.record for stored in view.tasks_of_service(ServiceId(service.id))]


def _node_name(view: View, task: TaskRecord) -> str:
    node = view.nodes.get_intact(task.node_id)
    return task.node_id if node is None else node.record.name


def _by_name(affected: Iterable[_Affected]) -> list[_Affected]:
    return sorted(affected, key=lambda entry: entry.service.name)
