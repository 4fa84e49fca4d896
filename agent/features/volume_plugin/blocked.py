"""Finds containers that could not start for lack of secrets, and starts them when files arrive.

The code calls such a container *blocked*. Messages, the wire protocol and the manual call it
"held".

The agent needs no saved list of blocked containers. Docker records why a start failed in the
container's `State.Error`, until a start succeeds. Containers without such an error are left alone.

`docker stop` has no effect on a blocked container. Remove the container if the agent should not
start it.

A start gives a container new namespaces, so its sidecars are restarted too (see `sidecars.py`).

Background tasks send all requests to Docker, so the agent's main loop never waits for Docker.
They poll only while there is a problem, because each request would wake a socket-activated
Docker daemon.
"""

import asyncio
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import chain
from typing import Final

import structlog

from strongroom.agent.features.volume_plugin.admission import Admission, has_error_tag
from strongroom.agent.features.volume_plugin.engine import JOINED, Engine, ListedContainer
from strongroom.agent.features.volume_plugin.local_volumes import describe_replaced
from strongroom.agent.features.volume_plugin.restarts import Restarts
from strongroom.agent.features.volume_plugin.sidecars import Member, fetch_all_sidecars
from strongroom.agent.features.volume_plugin.volumes import Volume, Volumes
from strongroom.cluster.protocol.errors import ClusterError, NotFound
from strongroom.cluster.protocol.wire import MAX_BLOCKED_CONTAINERS, BlockedContainer, EngineReport

log = structlog.get_logger(__name__)

POLL_S: Final = 5.0
"""The polling interval for blocked containers, which a user may start or remove at any time."""
FAST_POLLING_S: Final = 10.0
FAST_POLL_S: Final = 1.0
"""The interval for polling Docker just after the agent has refused to mount a volume.

The agent is looking for the container that failed to start, but Docker records the failure only
after a delay. The fast polling lasts `FAST_POLLING_S` seconds.
"""
UNREACHABLE_S: Final = 30.0
"""How long Docker may fail to respond before the agent reports it as unreachable.

The delay allows for the Docker daemon's startup, during which it does not respond.
"""
LONGEST_RETRY_S: Final = 300.0
NO_ENGINE_SOCKET: Final = "its agent has no --engine-socket"
_NOT_RUNNING: Final = frozenset({"created", "exited"})
_NETWORK_ERROR: Final = "cannot join network"


@dataclass(slots=True)
class _Hold:
    """Why one container is on hold (blocked), and when the agent may next try to start it."""

    volume: str
    """A volume of the container, or of the one whose network it has joined."""
    causes: tuple[BlockedContainer, ...] = ()
    """Why the container is blocked: one entry for each volume that it waits for."""
    retry_at_s: float = 0.0
    retry_pause_s: float = POLL_S
    has_failed: bool = False
    """Whether the agent has tried to start the container, and failed."""
    has_renewed_error: bool = False


class BlockedContainers:
    """Tracks containers that wait for their secrets, and starts them when the files arrive."""

    def __init__(
        self,
        volumes: Volumes,
        admission: Admission,
        engine: Engine | None,
        now_s: Callable[[], float],
        restarts: Restarts,
    ) -> None:
        """Set up the tracking of blocked containers.

        `engine` is the Docker API client. If it is None, refused mounts are only reported, and no
        container is started.
        """
        self._volumes = volumes
        self._admission = admission
        self._engine = engine
        self._now_s = now_s
        self._restarts = restarts
        self._sidecars: list[Member] | None = None
        """All sidecars on the machine, once the current check of all containers has needed them."""
        self._holds: dict[str, _Hold] = {}
        """The state of each blocked container, keyed by container id."""
        self._refused: set[str] = set()
        """The names of the volumes that the agent refused to mount since it last polled Docker."""
        self._replaced: dict[str, list[BlockedContainer]] = {}
        """The error reports for volumes that Docker has replaced, keyed by volume name.

        If Docker cannot reach the plugin, it may replace one of the plugin's volumes with an empty
        local volume of the same name.
        """
        self._local: set[str] = set()
        """The names of the agent's volumes that Docker last listed as local volumes."""
        self._should_list_local = asyncio.Event()
        self._wake = asyncio.Event()
        self._poll_fast_until_s = 0.0
        self._engine_error = ""
        self._failing_since_s: float | None = None

    def note_refusal(self, volume_name: str) -> None:
        """Record that a mount of the volume was refused, and look for the blocked container."""
        self._refused = {*self._refused, volume_name} & self._volumes.known.keys()
        self._poll_fast_until_s = self._now_s() + FAST_POLLING_S
        self._wake.set()

    def note_mount(self, volume_name: str) -> None:
        """Record that Docker was allowed to mount the volume, and recheck blocked containers."""
        self._refused.discard(volume_name)
        self.note_change()

    def note_change(self) -> None:
        """Trigger a check of the blocked containers, because the files in a volume changed."""
        if self._holds or self._replaced:
            self._wake.set()

    def note_engine(self) -> None:
        """Start a search for blocked containers, because Docker Engine has contacted the plugin.

        Call this when Docker has activated the plugin or created a volume.
        """
        self._wake.set()

    def report(self) -> EngineReport:
        """Return a report for the managers that lists the blocked containers and the reasons."""
        cannot_start = NO_ENGINE_SOCKET if self._engine is None else self._engine_error
        blocked: Iterable[BlockedContainer]
        if cannot_start:
            refused = sorted(self._refused & self._volumes.known.keys())
            blocked = (self._describe_refused(self._volumes.find(name)) for name in refused)
        else:
            causes = chain.from_iterable(hold.causes for hold in self._holds.values())
            others = (cause for cause in causes if cause.volume not in self._replaced)
            blocked = chain(*self._replaced.values(), others)
        return EngineReport(tuple(blocked)[:MAX_BLOCKED_CONTAINERS], cannot_start)

    async def run(self) -> None:
        """Start blocked containers as their volumes become ready, until cancelled."""
        if self._engine is None:
            return
        async with asyncio.TaskGroup() as group:
            group.create_task(self._poll_local_volumes(self._engine))
            await self._poll_containers(self._engine)

    async def _poll_local_volumes(self, engine: Engine) -> None:
        """Look for replaced volumes, in a separate task because any plugin can delay the list."""
        while True:
            await self._should_list_local.wait()
            self._should_list_local.clear()
            try:
                local = await engine.list_local_volumes() & self._volumes.known.keys()
            except ClusterError:
                await asyncio.sleep(POLL_S)
                self._should_list_local.set()
                continue
            if local != self._local:
                self._local = local
                self._wake.set()

    async def _poll_containers(self, engine: Engine) -> None:
        while True:
            self._wake.clear()
            try:
                await self._check_all(engine)
            except ClusterError as error:
                self._record_failure(error)
            else:
                self._engine_error, self._failing_since_s = "", None
            with suppress(TimeoutError):
                async with asyncio.timeout(self._get_pause_s()):
                    await self._wake.wait()

    def _get_pause_s(self) -> float | None:
        if self._engine_error:
            return POLL_S
        if self._failing_since_s is not None or self._now_s() < self._poll_fast_until_s:
            return FAST_POLL_S
        return POLL_S if self._holds or self._replaced else None

    def _record_failure(self, error: ClusterError) -> None:
        if self._failing_since_s is None:
            self._failing_since_s = self._now_s()
        elif self._now_s() - self._failing_since_s >= UNREACHABLE_S:
            if not self._engine_error:
                log.warning("plugin.engine_unreachable", reason=error.message)
            self._engine_error = error.message
            self._refused.update(c.volume for hold in self._holds.values() for c in hold.causes)

    def _describe_refused(self, volume: Volume) -> BlockedContainer:
        reason = self._admission.explain_missing(volume)
        then = "run `docker compose up -d` on the node"
        reason = f"{reason}; afterwards {then}" if reason else f"a start was refused; {then}"
        return BlockedContainer("", volume.name, volume.service, reason)

    async def _check_all(self, engine: Engine) -> None:
        """Check all stopped containers, and start the blocked ones whose volumes are ready.

        The oldest container is checked first, because Compose creates containers in dependency
        order. Raises ClusterError if Docker fails to list the containers.
        """
        listed = await engine.list_containers() if self._volumes.known else ()
        if self._volumes.known:
            self._should_list_local.set()
        self._replaced = {
            name: describe_replaced(volume, listed)
            for name, volume in self._volumes.known.items()
            if name in self._local
        }
        self._refused.clear()
        self._sidecars = None
        stopped = [entry for entry in reversed(listed) if entry.state in _NOT_RUNNING]
        self._holds = {
            entry.id: self._holds[entry.id] for entry in stopped if entry.id in self._holds
        }
        for container in stopped:
            try:
                await self._check(engine, container, _find_network_owner(container, listed))
            except NotFound:
                self._holds.pop(container.id, None)
            except ClusterError:
                # The engine is starting it, and waits for a Mount.
                self._poll_fast_until_s = self._now_s() + FAST_POLLING_S

    async def _check(
        self, engine: Engine, container: ListedContainer, owner: ListedContainer | None
    ) -> None:
        """If `container` is blocked, start it, or record why it cannot start yet.

        `container` may use another container's network (`--network container:NAME`). That other
        container is `owner`, and it must start first.
        """
        volumes = self._find_volumes(container)
        owner_hold = self._holds.get(owner.id) if owner is not None else None
        is_known = container.id in self._holds
        if not (volumes or owner_hold or is_known):
            return
        found = await engine.inspect_container(container.id)
        error = found.state.error
        if found.state.status not in _NOT_RUNNING or not error or found.is_one_off:
            self._holds.pop(container.id, None)
            return
        waits_for_owner = _NETWORK_ERROR in error and (is_known or owner_hold is not None)
        subpaths = self._find_failed_subpaths(error, volumes)
        if not (waits_for_owner or subpaths or _is_about_volumes(error, container, volumes)):
            if is_known and not self._holds[container.id].has_failed:
                del self._holds[container.id]  # a person's start has failed, and told them why
            return
        if not is_known:
            self._holds[container.id] = _Hold(owner_hold.volume if owner_hold else volumes[0].name)
        hold = self._holds[container.id]
        causes = [
            BlockedContainer(container.name, volume.name, volume.service, reason)
            for volume in volumes
            if (
                reason := await self._admission.find_refusal(volume)
                or self._explain_missing_file(volume, subpaths.get(volume.name))
            )
        ]
        if owner is not None and owner_hold is not None:
            reason = f"it uses the network of container {owner.name}, which is held"
            causes += _restate(owner_hold.causes, container, reason)
        if causes:
            hold.causes = tuple(causes)
            if owner_hold is None and not has_error_tag(error):
                await self._renew_error(engine, container, hold)
        elif self._now_s() >= hold.retry_at_s:
            await self._start(engine, container, hold, volumes)

    async def _renew_error(self, engine: Engine, container: ListedContainer, hold: _Hold) -> None:
        """Refresh the error message that Docker shows for a blocked container.

        If the container failed while the agent was down, Docker still says that the plugin is
        missing. So this method provokes one more failed start, and Docker records the current
        reason.

        This is skipped if a manager is reachable, because users can then get the reason from the
        manager.
        """
        deliveries = self._admission.deliveries
        if hold.has_renewed_error or deliveries.is_in_session or deliveries.is_connecting:
            return
        hold.has_renewed_error = True
        with suppress(ClusterError):
            await self._start_with_sidecars(engine, container.id, hold)

    async def _start(
        self, engine: Engine, container: ListedContainer, hold: _Hold, volumes: Iterable[Volume]
    ) -> None:
        try:
            await self._start_with_sidecars(engine, container.id, hold)
        except NotFound:
            raise
        except ClusterError as error:
            # Not the engine's message, which may quote the container's command or environment.
            log.warning("container.not_started", container=container.name, code=error.code)
            reason = f"its start failed; `docker start {container.name}` on the node says why"
            own = tuple(
                BlockedContainer(container.name, v.name, v.service, reason) for v in volumes
            )
            hold.causes = own or _restate(hold.causes, container, reason)
            hold.has_failed, hold.retry_at_s = True, self._now_s() + hold.retry_pause_s
            hold.retry_pause_s = min(2 * hold.retry_pause_s, LONGEST_RETRY_S)
            return
        log.info("container.started", container=container.name)
        hold.causes = ()  # the next check removes it; those that use its network follow before

    async def _start_with_sidecars(self, engine: Engine, container_id: str, hold: _Hold) -> None:
        if self._sidecars is None:
            self._sidecars = await fetch_all_sidecars(engine)
        sidecars = [
            member
            for member in self._sidecars
            if member.depends_on(container_id)
            and (member.container.is_running or _has_failed_to_join(member.container.state.error))
        ]
        await self._restarts.start_container(engine, hold.volume, container_id, sidecars)

    def _find_failed_subpaths(self, error: str, volumes: Iterable[Volume]) -> dict[str, str]:
        """Return {volume name: file name} for the files that Docker's `error` says are missing.

        A container can mount a single file of a volume with Docker's `subpath` option. If the
        volume lacks that file, the container fails to start.
        """
        files = {}
        for volume in volumes:
            if (path := self._volumes.path(volume.name)) is None:
                continue
            pattern = rf"cannot access path \S*/{path.name}/([\w.-]+): .*no such file"
            if found := re.search(pattern, error, re.ASCII):
                files[volume.name] = found[1]
        return files

    def _explain_missing_file(self, volume: Volume, subpath: str | None) -> str:
        if subpath is None or subpath in self._volumes.held(volume.name):
            return ""
        return self._admission.explain_missing(volume) or (
            f"service {volume.service} has no file {subpath}; add it, or correct the subpath"
        )

    def _find_volumes(self, container: ListedContainer) -> list[Volume]:
        known: Mapping[str, Volume] = self._volumes.known
        names = {mount.name for mount in container.mounts or () if mount.driver != "local"}
        return [known[name] for name in sorted(names & known.keys()) if name not in self._replaced]


def _restate(
    causes: Iterable[BlockedContainer], container: ListedContainer, reason: str
) -> tuple[BlockedContainer, ...]:
    return tuple(
        BlockedContainer(container.name, cause.volume, cause.service, reason) for cause in causes
    )


def _has_failed_to_join(error: str) -> bool:
    """Return whether a start failed for lack of another container's IPC or pid namespace.

    A container that lacks the network is not meant, because it counts as blocked itself.
    """
    return re.search(r"join (IPC|PID)\b", error) is not None


def _is_about_volumes(error: str, container: ListedContainer, volumes: Iterable[Volume]) -> bool:
    """Return whether `container` failed to start because of one of the agent's `volumes`.

    `error` is Docker's message about the failure. Two causes count: the agent refused the mount, or
    Docker could not reach the agent.
    """
    names = {volume.name for volume in volumes}
    drivers = {mount.driver for mount in container.mounts or () if mount.name in names}
    patterns = (
        *(f"get {re.escape(name)}: " for name in names),
        *(f'plugin "?{re.escape(driver)}\\b' for driver in drivers),
        # The engine repeats a request to a plugin that has ended, then names its socket.
        *(f"{re.escape(driver)}\\.sock" for driver in drivers),
    )
    is_ours = has_error_tag(error) or any(re.search(pattern, error) for pattern in patterns)
    return bool(names) and is_ours


def _find_network_owner(
    container: ListedContainer, listed: Iterable[ListedContainer]
) -> ListedContainer | None:
    mode = container.host_config.network_mode
    if not mode.startswith(JOINED):
        return None
    wanted = mode.removeprefix(JOINED)
    by_name = (other for other in listed if other.name == wanted)
    by_id = (other for other in listed if other.id.startswith(wanted))
    return next(by_name, None) or next(by_id, None)
