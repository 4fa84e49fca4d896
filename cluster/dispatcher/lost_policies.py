"""Keeps enforcing a signing policy that a node has, but that a restored store lacks. Pure.

After a restore, only the agents know a policy that is newer than the backup. If they dropped it,
containers of any image would get the files. So each agent reports which teams must sign its images.
The manager adds these teams to the node's assignments, until the store requires them too.

The manager stores nothing about this. It sends the policy back marked with the old incarnation, so
the agent reports the policy again in its next session. A node that reports a false policy restricts
only itself.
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
"""The maximum number of signing policies that a node may report after a restore."""
_MAX_INCARNATION: Final = 64


@dataclass(slots=True)
class LostPolicies:
    """The signing policies that one agent received before the store was restored."""

    held: dict[str, HeldPolicy] = field(default_factory=dict)
    """The signing policies that the agent has reported, by service name."""

    def add(self, view: View, reported: Iterable[HeldPolicy]) -> None:
        """Remember the signing policies in an agent's report that date from before the restore.

        Malformed policies are ignored. At most `MAX_POLICIES` are remembered.
        """
        present = view.cluster[CLUSTER_ID].record.incarnation_unique
        for policy in reported:
            is_taken = policy.incarnation != present and len(self.held) < MAX_POLICIES
            if is_taken and _is_well_formed(policy):
                self.held[policy.service] = policy

    def select_missing(self, view: View) -> list[HeldPolicy]:
        """Return the agent's signing policies that are stricter than those in the store.

        Each returned policy lists only the required teams that are missing from the store's
        policies.
        """
        missing = (
            replace(held, teams=_find_missing_teams(view, held)) for held in self.held.values()
        )
        return [policy for policy in missing if policy.teams]

    def enforce(
        self, view: View, assigned: dict[str, ServiceAssignment]
    ) -> dict[str, ServiceAssignment]:
        """Return a node's assignments, with the lost signing policies added back.

        A required team is forgotten here as soon as the store requires that team again. Otherwise
        an admin could never lift the requirement.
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
    """Return a copy of `service` that also requires signatures from the teams in `lost`.

    Some signatures may be missing from the restored store too. So the policy is marked as older
    than the restore. This tells the agent not to wipe a volume merely because a signature is
    missing.
    """
    policy = service.signing or SigningPolicy(())
    added = sorted(set(lost.teams) - {entry.team for entry in policy.teams})
    teams = (
        *policy.teams,
        *(team_signatures(team, view.signatures_of_team(team)) for team in added),
    )
    return replace(service, signing=replace(policy, teams=teams, incarnation=lost.incarnation))
