"""Works out which containers lose a namespace when another container restarts.

A *sidecar* has joined the network, IPC or pid namespace of another container, as with compose's
`network_mode: service:NAME`. A restart gives the namespace's owner a new one. The sidecar then runs
on without a network or with outdated shared memory. In a pid namespace, the kernel kills it.

A container that has itself joined a namespace, or uses the host's, returns to the same namespace.
Its restart costs the others there nothing.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from strongroom.agent.features.volume_plugin.engine import (
    JOINED,
    KILLED,
    RUNNING,
    Engine,
    InspectedContainer,
)
from strongroom.agent.features.volume_plugin.running import find_sharing, is_same_namespace
from strongroom.cluster.protocol.errors import ClusterError, NotFound

_INSPECTIONS_AT_ONCE: Final = 16


@dataclass(slots=True)
class Member:
    """A container, with the containers that it has joined."""

    container: InspectedContainer
    joined: dict[str, Member | None] = field(default_factory=dict)
    """The joined container for each kind of namespace, or None if it no longer exists."""

    @property
    def can_start(self) -> bool:
        """Whether all joined containers are running, which Docker requires for a start."""
        return all(other and other.container.is_running for other in self.joined.values())

    def list_start_order(self) -> list[str]:
        """Return the ids of all directly or indirectly joined containers, and then its own."""
        order = []
        for other in filter(None, self.joined.values()):
            order += other.list_start_order()
        return list(dict.fromkeys([*order, self.container.id]))

    def depends_on(self, container_id: str) -> bool:
        """Return whether a restart of `container_id` and its sidecars takes a namespace away."""
        owners = filter(None, map(self._get_owner, self.joined))
        return any(
            owner.container.id == container_id or owner.depends_on(container_id) for owner in owners
        )

    def is_cut_off(self) -> bool:
        """Return whether the container has lost a namespace that it had joined.

        A stopped container counts if the kernel killed it with its pid namespace, or if its restart
        policy found nothing to join. Otherwise a user may have stopped it.
        """
        state = self.container.state
        if not self.container.is_running:
            return bool(state.error) or ("pid" in self.joined and state.exit_code == KILLED)
        return not all(
            other and is_same_namespace(kind, state.pid, other.container.state.pid)
            for kind, other in self.joined.items()
        )

    def _get_owner(self, kind: str) -> Member | None:
        owner = self.joined[kind]
        while owner and kind in owner.joined:
            owner = owner.joined[kind]
        return owner if owner and owner.container.host_config.modes[kind] != "host" else None


async def fetch_member(engine: Engine, name: str, path: tuple[str, ...] = ()) -> Member:
    """Inspect the container with this name or id, and all containers that it has joined.

    `path` has the names that led here, because renamed containers can form a cycle.
    """
    member = Member(await engine.inspect_container(name))
    for kind, mode in member.container.host_config.modes.items():
        if mode.startswith(JOINED) and name not in path:
            try:
                other = await fetch_member(engine, mode.removeprefix(JOINED), (*path, name))
            except NotFound:
                other = None
            member.joined[kind] = other
    return member


async def fetch_sidecars(engine: Engine, container_id: str) -> set[str]:
    """Return the ids of the running containers that must be restarted after `container_id`.

    One-off containers are left out, because a restart would repeat their command.
    """
    # Docker's list has only the network mode. If every container were inspected for the other
    # modes, a single unresponsive one would prevent all restarts.
    sharing = find_sharing()
    sidecars = set()
    for listed in await engine.list_containers():
        may_have_joined = listed.id in sharing or listed.host_config.network_mode.startswith(JOINED)
        if may_have_joined and listed.state in RUNNING and listed.id != container_id:
            with suppress(NotFound):
                member = await fetch_member(engine, listed.id)
                if member.depends_on(container_id) and not member.container.is_one_off:
                    sidecars.add(listed.id)
    return sidecars


async def fetch_all_sidecars(engine: Engine) -> list[Member]:
    """Return the running and stopped containers that have joined another, except one-off ones.

    Once a container has stopped, /proc no longer shows who had joined it, so every container is
    inspected. Those that do not respond are left out.
    """
    slots = asyncio.Semaphore(_INSPECTIONS_AT_ONCE)

    async def fetch(container_id: str) -> Member | None:
        async with slots:
            with suppress(ClusterError):
                return await fetch_member(engine, container_id)
        return None

    members = await asyncio.gather(*(fetch(listed.id) for listed in await engine.list_containers()))
    return [
        member for member in members if member and member.joined and not member.container.is_one_off
    ]
