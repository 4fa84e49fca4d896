"""Stores the signing policies that say which container images may get a service's files.

A policy names the teams that must sign an image, and lists the digests of the signed images. A
service's mount records only the teams. The digests are stored here, because they are many and
change independently of the files. This way, a signature can be withdrawn even if the mount cannot
be updated.

The policies are saved on disk. So the agent knows which services are protected right after a
reboot, before it reaches a manager.
"""

from collections.abc import Iterable

import msgspec

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.host.state_files import load_state, save_state
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.programs.confinement.service_ids import WITHHELD
from strongroom.cluster.protocol import wire


class SigningPolicies:
    """The image signing policies of this node's services, by service name.

    Use this class only from the agent's event loop.
    """

    def __init__(self, config: AgentConfig, table: MountTable, *, has_plugin_socket: bool) -> None:
        """Load the image signing policies from disk.

        `has_plugin_socket` says whether systemd passed the agent a socket for Docker's volume
        plugin.
        """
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
        """The image signing policies by service name.

        A policy stays after its service is removed, so that the service's Docker volumes remain
        protected. Only its image digests are dropped.
        """

    def find(self, name: str) -> wire.SigningPolicy | None:
        """Return the signing policy that protects the mounted files of service `name`, or None.

        This can be stricter than the latest policy. Suppose that an update removes a team from the
        policy, but the agent fails to write the new files. The old files then still require that
        team's signature.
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
        """Return whether an image signing policy protects the mounted files of service `name`."""
        return self.find(name) is not None

    def is_recorded(self, name: str) -> bool:
        """Return whether service `name` has a signing policy, even if it is not applied yet."""
        return name in self._known

    def may_have_policy(self, name: str) -> bool:
        """Return whether service `name` had an image signing policy when last on this node.

        Also return True if the saved policies could not be read.
        """
        return self._is_lost or name in self._known or self.applies(name)

    def list_assigned(self) -> list[wire.HeldPolicy]:
        """Return the image signing policies that the managers last assigned to this node.

        The agent reports them after the cluster was restored from a backup, which may lack them.
        """
        return [
            wire.HeldPolicy(name, tuple(team.team for team in policy.teams), policy.incarnation)
            for name, policy in sorted(self._known.items())
            if policy.incarnation
        ]

    def record(
        self, services: Iterable[wire.ServiceAssignment]
    ) -> tuple[wire.ServiceAssignment, ...]:
        """Save the image signing policies of `services`, and return the services ready to mount.

        The policies in the result have no image digests, because mounts do not store those. A
        service is left out if this agent cannot enforce its policy.
        """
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
    """Return `service` in the form that its mount needs if it has a signing policy.

    The policy's image digests are removed, because they are stored separately. A health check that
    runs a command is disabled, because it could read the files from outside a signed image. A
    service without a policy is returned unchanged.
    """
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
