"""Keeps enforcing a signing policy that a node has, but that a restored store lacks. Pure.

A policy that was set after the backup is known only to the agents. Without it, their files would go
to any image. So a node is sent the teams that it reports from another incarnation, until the store
designates them too. They are sent under that old incarnation, so the agent reports them again in
its next session, and the store need not remember anything. A node can report any policy; that only
restricts the node itself.
"""

from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from strongroom.cluster.dispatcher.signing import MAX_SERVICE_TEAMS
from strongroom.cluster.protocol.errors import IntegrityError, InvalidName
from strongroom.cluster.protocol.ids import check_name, check_service_name
from strongroom.cluster.protocol.wire import HeldPolicy, ServiceAssignment, SigningPolicy
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.signing import policies_for, required_teams, team_signatures
from strongroom.cluster.store.view import View

MAX_POLICIES: Final = 2_000
"""The most policies that are accepted from one node's report."""
_MAX_INCARNATION: Final = 64


@dataclass(slots=True)
class LostPolicies:
    """The policies of other incarnations that one agent has reported."""

    held: dict[str, HeldPolicy] = field(default_factory=dict)
    """The reported policies, by service name."""

    def add(self, view: View, reported: Iterable[HeldPolicy]) -> None:
        """Record the reported policies that are well-formed and from another incarnation."""
        present = view.cluster[CLUSTER_ID].record.incarnation_unique
        for policy in reported:
            is_taken = policy.incarnation != present and len(self.held) < MAX_POLICIES
            if is_taken and _is_well_formed(policy):
                self.held[policy.service] = policy

    def select_missing(self, view: View) -> list[HeldPolicy]:
        """Return the policies with only the teams that the store does not designate."""
        missing = (
            replace(held, teams=_find_missing_teams(view, held)) for held in self.held.values()
        )
        return [policy for policy in missing if policy.teams]

    def enforce(
        self, view: View, assigned: dict[str, ServiceAssignment]
    ) -> dict[str, ServiceAssignment]:
        """Return the assignments, with the teams that the store lacks added to their policies.

        A team that the store designates is forgotten, so that an admin can then remove it.
        """
        if not self.held:
            return assigned
        self.held = {policy.service: policy for policy in self.select_missing(view)}
        return {
            service_id: _with_teams(view, service, self.held[service.name])
            if service.name in self.held
            else service
            for service_id, service in assigned.items()
        }


def _is_well_formed(policy: HeldPolicy) -> bool:
    try:
        check_service_name(policy.service)
        for team in policy.teams[:MAX_SERVICE_TEAMS]:
            check_name(team)
    except InvalidName:
        return False
    return len(policy.teams) <= MAX_SERVICE_TEAMS and len(policy.incarnation) <= _MAX_INCARNATION


def _find_missing_teams(view: View, policy: HeldPolicy) -> tuple[str, ...]:
    designated: set[str] = set()
    with suppress(IntegrityError):
        if (service := view.service_by_name(policy.service)) is not None:
            designated.update(required_teams(view, service.record))
        else:
            designated.update(*(rule.teams for rule in policies_for(view, policy.service, ())))
    return tuple(team for team in policy.teams if team not in designated)


def _with_teams(view: View, service: ServiceAssignment, lost: HeldPolicy) -> ServiceAssignment:
    """Return an assignment with a lost policy's teams added.

    Their signatures count as incomplete, so no volume is wiped for a missing signature.
    """
    policy = service.signing or SigningPolicy(())
    added = sorted(set(lost.teams) - {entry.team for entry in policy.teams})
    teams = (
        *policy.teams,
        *(team_signatures(team, view.signatures_of_team(team)) for team in added),
    )
    return replace(service, signing=replace(policy, teams=teams, incarnation=lost.incarnation))
