"""The signing policies of this node's services.

A mount's manifest names only the designated teams, so it always describes the files beside it. The
digests are stored here: they are many, they change without the files, and a withdrawal must take
effect even if the files cannot be replaced. They are saved on disk, so that after a reboot the
agent knows which volumes may not start empty before it reaches a manager.
"""

from collections.abc import Iterable

import msgspec

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.programs.service_ids import WITHHELD
from strongroom.agent.state_files import load_state, save_state
from strongroom.cluster.protocol import wire


class SigningPolicies:
    """The policies by service name. Used on the agent's event loop only."""

    def __init__(self, config: AgentConfig, table: MountTable, *, has_plugin_socket: bool) -> None:
        """Load the saved policies. `has_plugin_socket`: whether systemd passed that socket."""
        self.can_enforce = (
            config.mounts is MountKind.KERNEL
            and (has_plugin_socket or config.docker_plugin is not None)
            and config.engine_socket is not None
        )
        self._table = table
        self._file = config.data_dir / "signing-policies.json"
        saved = load_state(self._file, dict[str, wire.SigningPolicy], "signing")
        self._is_lost = saved is None
        self._known = saved or {}
        """The policies by service name. Those of removed services stay, without their digests."""

    def find(self, name: str) -> wire.SigningPolicy | None:
        """Return the policy for the files that a service has on this node now, if there is one.

        It includes the teams of those files, also if a newer assignment, which could not be
        applied, designates fewer.
        """
        mounted = next(
            (service for service in self._table.mounted.values() if service.name == name), None
        )
        if mounted is None:
            return None
        policy = self._known.get(name)
        if mounted.signing is None:
            return policy
        if policy is None:
            fault = "the agent waits for a manager" if self._is_lost else "its files are outdated"
            return wire.SigningPolicy((), f"{fault}; see `strongroom service ps {name}`")
        named = {team.team for team in policy.teams}
        earlier = tuple(team for team in mounted.signing.teams if team.team not in named)
        if not earlier:
            return policy
        return msgspec.structs.replace(policy, teams=(*policy.teams, *earlier))

    def applies(self, name: str) -> bool:
        """Return whether the files that a service has on this node are under a policy."""
        return self.find(name) is not None

    def is_recorded(self, name: str) -> bool:
        """Return whether a policy is recorded for a name, which the mount may not show yet."""
        return name in self._known

    def may_have_policy(self, name: str) -> bool:
        """Return whether a service had a policy when it was last on this node."""
        return self._is_lost or name in self._known or self.applies(name)

    def list_assigned(self) -> list[wire.HeldPolicy]:
        """Return the policies of the last assignments, which a restored store may lack."""
        return [
            wire.HeldPolicy(name, tuple(team.team for team in policy.teams), policy.incarnation)
            for name, policy in sorted(self._known.items())
            if policy.incarnation
        ]

    def record(
        self, services: Iterable[wire.ServiceAssignment]
    ) -> tuple[wire.ServiceAssignment, ...]:
        """Save the policies in the node's assignments; return the assignments to mount."""
        assigned = tuple(services)
        names = {service.name for service in assigned}
        known = {n: _without_digests(policy) for n, policy in self._known.items() if n not in names}
        known |= {
            service.name: service.signing for service in assigned if service.signing is not None
        }
        if known != self._known or self._is_lost:
            self._known, self._is_lost = known, False
            save_state(self._file, known, "signing")
        # Managers send an agent no service whose policy it cannot enforce.
        allowed = (service for service in assigned if service.signing is None or self.can_enforce)
        return tuple(map(_prepare_for_mount, allowed))


def _prepare_for_mount(service: wire.ServiceAssignment) -> wire.ServiceAssignment:
    """Return an assignment without digests, and without a health command under a policy."""
    if service.signing is None:
        return service
    health = service.health
    if health is not None and health.kind == "exec":
        reason = "a command would read the files outside a signed image; use a url"
        health = wire.HealthCheck(kind=WITHHELD, url=reason, interval_s=health.interval_s)
    return msgspec.structs.replace(
        service,
        signing=_without_digests(service.signing),
        health=health,
        fault=service.fault or service.signing.fault,
    )


def _without_digests(policy: wire.SigningPolicy) -> wire.SigningPolicy:
    return wire.SigningPolicy(tuple(wire.TeamSignatures(team.team, ()) for team in policy.teams))
