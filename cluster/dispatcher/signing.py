"""Adds signing policies to a node's assignments, for the agent to enforce.

A signing policy names the teams that must have signed a container's image. A service must satisfy
the policies of its secrets. When a secret is removed from a service, the node might fail to delete
the file. So the secret's policy goes on applying for as long as the node may still have that file.

If a policy's record is damaged, the service gets no new files but keeps its existing files.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from strongroom.cluster.control.rules.delivery.delivery import AgentFacts
from strongroom.cluster.dispatcher.assignments import Assignments
from strongroom.cluster.dispatcher.manifests import placeholder
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.wire import ServiceAssignment, SigningPolicy, TeamSignatures
from strongroom.cluster.store import signing
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.records.signing import SigningPolicyRecord
from strongroom.cluster.store.view import View

MAX_SERVICE_TEAMS: Final = 16
"""The maximum total number of teams in the signing policies that apply to one service.

The limit ensures that the service's assignment fits into a message.
"""
_DAMAGED: Final = (
    "its signing policy is damaged, so its files stay as they are; see "
    "docs/how-to/audit.md#integrity"
)
_TOO_MANY_TEAMS: Final = (
    f"its signing policies designate more than {MAX_SERVICE_TEAMS} teams; an admin must remove some"
)


@dataclass(slots=True)
class SigningAssignments:
    """Adds signing policies to assignments, for all sessions of a manager.

    The image digests that each team has signed are cached until a signature changes.
    """

    _state: tuple[int, int] = (0, 0)
    _teams: dict[str, TeamSignatures] = field(default_factory=dict)

    def add_policies(
        self, view: View, node_id: NodeId, assignments: Assignments, agent: AgentFacts
    ) -> dict[str, ServiceAssignment]:
        """Return `assignments`, with each service's current signing policy filled in."""
        enforced: dict[str, ServiceAssignment] = {}
        for service_id, service in assignments.items():
            policy = self._policy_of(view, node_id, service, may_hold=agent.may_hold(service_id))
            is_unchanged = policy is None and service.signing is None
            after = service if is_unchanged else msgspec.structs.replace(service, signing=policy)
            fault = "" if policy is None else policy.fault
            enforced[service_id] = placeholder(after, fault) if fault else after
        return enforced

    def _policy_of(
        self, view: View, node_id: NodeId, service: ServiceAssignment, *, may_hold: bool
    ) -> SigningPolicy | None:
        """Return the combined signing policy of a service on a node, or None if none applies.

        It combines the policies of the service and of its secrets. If `may_hold` is true, the node
        may still have files from earlier deliveries. The policies of those secrets then count too.
        """
        if not signing.has_policies(view):
            return None
        secrets = {file.name for file in service.files if not file.config}
        if may_hold:
            secrets.update(signing.secrets_held(view, service.service_id, node_id))
        if service.fault and (stored := view.services.get_intact(service.service_id)):
            secrets.update(
                signing.secrets_referred_to(stored.record)
            )  # a placeholder names no files
        try:
            policies = signing.policies_for(view, service.name, secrets)
        except IntegrityError:
            return SigningPolicy((), _DAMAGED)
        return self._combine(view, policies) if policies else None

    def _combine(self, view: View, policies: Sequence[SigningPolicyRecord]) -> SigningPolicy:
        teams = sorted({team for policy in policies for team in policy.teams})
        if len(teams) > MAX_SERVICE_TEAMS:
            return SigningPolicy((), _TOO_MANY_TEAMS)
        complete: set[str] = set()
        if not view.image_signatures.has_damage:
            complete.update(
                *(signing.teams_designated_since_restore(view, policy) for policy in policies)
            )
        return SigningPolicy(
            tuple(
                msgspec.structs.replace(self._get_digests(view, team), is_complete=team in complete)
                for team in teams
            ),
            incarnation=view.cluster[CLUSTER_ID].record.incarnation_unique,
        )

    def _get_digests(self, view: View, team: str) -> TeamSignatures:
        state = (view.image_signatures.changes, len(view.faults))
        if state != self._state:
            self._state, self._teams = state, {}
        if team not in self._teams:
            self._teams[team] = signing.team_signatures(team, view.signatures_of_team(team))
        return self._teams[team]
