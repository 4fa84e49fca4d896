"""Restarts the containers of a volume when its files change, and retries failed restarts.

The volume option `on-change-restart` turns this on.

A pending restart is dropped if the container stops, because Docker's restart request would start
the container again. It is also dropped if somebody else restarts the container.

Many programs abandon their work at a second stop signal. So a request without a response is not
repeated within the container's grace period, not even by the agent's next run. A one-off container
is never restarted, because that would repeat its command.

A restart cuts off the container's sidecars (see `sidecars.py`), so their restarts are saved as
pending before it begins. Each volume has its own task, but a container's restart first carries out
the pending restarts of the containers that it has joined, and counts for all volumes. So one change
restarts each container once. Source: docs/design/internals.md#notifications.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

import structlog

from strongroom.agent.features.volume_plugin.admission import has_error_tag
from strongroom.agent.features.volume_plugin.engine import SHORT_ID, Engine, InspectedContainer
from strongroom.agent.features.volume_plugin.restarted import RestartedContainers
from strongroom.agent.features.volume_plugin.running import Run
from strongroom.agent.features.volume_plugin.sidecars import Member, fetch_member, fetch_sidecars
from strongroom.agent.features.volume_plugin.volumes import Volumes
from strongroom.agent.host.state_files import load_state, save_state
from strongroom.cluster.protocol.errors import ClusterError, Conflict, NotFound, Unavailable
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.task_states import NoticeCode

log = structlog.get_logger(__name__)


FIRST_PAUSE_S: Final = 5.0
LONGEST_PAUSE_S: Final = 300.0
ONE_OFF_RUNS: Final = "a one-off container started with the old files, and is not restarted"
_MOST_NAMED: Final = 3
_NO_ENGINE_SOCKET: Final = "the agent may not restart containers; start it with --engine-socket"


class _Retry(NamedTuple):
    reason: str
    pause_s: float = 0.0
    due_s: float = 0.0
    is_for_new_change: bool = False
    """Whether the files have changed again since the failure, so that a rollout must wait."""


class _Stop(NamedTuple):
    """A restart request without a response, on which Docker may still be acting."""

    pid: int
    until_s: float


class Restarts:
    """Tracks and performs the container restarts that are needed after a volume's files change."""

    def __init__(
        self,
        volumes: Volumes,
        engine: Engine | None,
        group: asyncio.TaskGroup,
        now_s: Callable[[], float],
        on_change: Callable[[], None],
        run_dir: Path,
    ) -> None:
        """Load the pending container restarts from `run_dir`, which preserves them across runs.

        `on_change` is called after each restart attempt, and when a restarted container fails or
        recovers.
        """
        self._volumes = volumes
        self._engine = engine
        self._group = group
        self._now_s = now_s
        self._on_change = on_change
        self._file = run_dir / "volume-restarts.json"
        self._owed = load_state(self._file, dict[str, set[Run]]) or {}
        self._sidecars_file = run_dir / "volume-sidecars.json"
        self._sidecars = load_state(self._sidecars_file, dict[str, set[str]]) or {}
        """For each volume name, the ids of the sidecars that its restarts may have cut off."""
        self._stops_file = run_dir / "volume-stops.json"
        self._stops = load_state(self._stops_file, dict[str, _Stop]) or {}
        """The requests without a response, keyed by container id."""
        self._one_off: set[str] = set()
        """The ids of the one-off containers in `_owed`, which stay there until they end."""
        self._retries = dict.fromkeys(
            [*self._owed, *self._sidecars], _Retry("the agent was stopped, and tries again")
        )
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        """A container's lock is held while it, or a container that has joined it, is restarted."""
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self.on_probation = RestartedContainers(group, on_change, self._reconnect_sidecars)

    def get_owed(self, name: str) -> set[Run]:
        """Return the containers that must still be restarted because volume `name` changed."""
        return self._owed.get(name, set())

    def add(self, name: str, runs: Collection[Run]) -> None:
        """Schedule a restart of the containers in `runs`, because volume `name` has changed."""
        if name in self._retries:
            # The failure stays reported, or the managers would revoke the password still in use.
            self._retries[name] = _Retry(self._retries[name].reason, is_for_new_change=True)
        self._set_owed(name, self.get_owed(name).union(runs))
        self.start_due()

    def start_due(self) -> None:
        """Start a background task for each volume whose container restarts are due."""
        for name in filter(self._get_pending, {*self._owed, *self._sidecars} - self._tasks.keys()):
            if name not in self._retries or self._now_s() >= self._retries[name].due_s:
                self._tasks[name] = self._group.create_task(self._attempt(name))

    async def start_container(
        self, engine: Engine, name: str, container_id: str, sidecars: Collection[Member]
    ) -> None:
        """Start a container that has waited for volume `name`, and then restart its `sidecars`.

        Raises ClusterError if the start fails. The running sidecars then wait for a later start.
        """
        async with self._locks.setdefault(container_id, asyncio.Lock()):
            running = {other.container.id for other in sidecars if other.container.is_running}
            self._add_sidecars([name], running)
            await engine.start_container(container_id)
            self._add_sidecars([name], {other.container.id for other in sidecars})
        self.start_due()

    def note_running(self, name: str, runs: Collection[Run]) -> None:
        """Record that only the containers in `runs` are still running with volume `name`.

        Pending restarts of the volume's other containers are dropped.
        """
        self._set_owed(name, self.get_owed(name).intersection(runs))

    def is_under_way(self, name: str) -> bool:
        """Return whether the first attempt to restart a volume's containers after a change runs."""
        retry = self._retries.get(name)
        return name in self._tasks and (retry is None or retry.is_for_new_change)

    def explain_failure(self, name: str) -> str:
        """Return a message about the containers of volume `name` that failed to restart.

        Returns an empty string if there was no failure.
        """
        failures = []
        # Not the engine's message: it is long, has the cause at its end, and may quote a command.
        if not self.is_under_way(name) and (down := self.on_probation.list_down(name)):
            ids = " ".join(container_id[:SHORT_ID] for container_id in down[:_MOST_NAMED])
            advice = f"run `docker start {ids}`, or remove it"
            failures.append(f"container {ids} is stopped since its restart; {advice}")
        if name in self._retries:
            owed = sorted(container_id[:SHORT_ID] for container_id in self._get_pending(name))
            ids = join_first(owed, _MOST_NAMED)
            failures.append(f"container {ids} was not restarted: {self._retries[name].reason}")
        return "; ".join(failures)

    def list_notices(self) -> Iterator[tuple[str, NoticeCode]]:
        """Yield (service name, notice) for each unfinished or failed container restart.

        `NOT_NOTIFIED` stands for `ONE_OFF_RUNS`.
        """
        known = self._volumes.known
        restarting = {known[name].service for name in known if self.is_under_way(name)}
        yield from ((service, NoticeCode.RESTARTING) for service in restarting)
        for service, notice in self.on_probation.list_notices():
            # How a container ends for a restart says nothing about the new files.
            if service not in restarting:
                yield service, notice
        for name in self._owed.keys() & known.keys():
            if any(container_id in self._one_off for container_id, _ in self._owed[name]):
                yield known[name].service, NoticeCode.NOT_NOTIFIED
        yield from (
            (known[name].service, NoticeCode.NOT_RESTARTED)
            for name in self._retries
            if name in known
        )

    def cancel(self) -> None:
        """Cancel the tasks that restart containers. Unfinished restarts remain pending."""
        self.on_probation.cancel()
        for task in self._tasks.values():
            task.cancel()

    async def _attempt(self, name: str) -> None:
        """Try once to restart each container of volume `name` that has a pending restart.

        Restarts that become pending during this call are included.
        """
        failed: dict[str, str] = {}
        try:
            while due := [pending for pending in self._find_pending(name) if pending not in failed]:
                await self._restart_in_order(due[0], failed)
        finally:
            del self._tasks[name]
        if self._get_pending(name):
            reason = next(iter(failed.values()))
            last = self._retries.get(name, _Retry(""))
            if reason != last.reason:
                log.warning("volume.not_notified", volume=name, reason=reason)
            # A sidecar does not work while it waits, so its pause does not grow. Neither does it
            # while a container may be stopping, because its sidecars must follow soon.
            owed = {container_id for container_id, _ in self.get_owed(name)} - self._one_off
            is_calm = owed and not owed & self._stops.keys()
            longest_s = LONGEST_PAUSE_S if is_calm else FIRST_PAUSE_S
            pause_s = min(2 * last.pause_s or FIRST_PAUSE_S, longest_s)
            self._retries[name] = _Retry(reason, pause_s, self._now_s() + pause_s)
        self._on_change()

    async def _restart_in_order(self, container_id: str, failed: dict[str, str]) -> None:
        """Carry out the pending restarts of the containers that one has joined, and then its own.

        `failed` collects the reason for each container whose restart must be retried later.
        """
        if self._engine is None:
            failed[container_id] = _NO_ENGINE_SOCKET
            return
        current = container_id
        try:
            order = (await fetch_member(self._engine, container_id)).list_start_order()
            async with AsyncExitStack() as locks:
                for member_id in sorted(order):
                    lock = self._locks.setdefault(member_id, asyncio.Lock())
                    await locks.enter_async_context(lock)
                for current in filter(self._list_volumes_owing, order):
                    if current in failed:
                        raise Conflict(failed[current])
                    await self._restart_if_needed(self._engine, current)
        except ClusterError as error:
            if isinstance(error, NotFound):
                self._settle(current, set())
            failed[current] = failed[container_id] = error.message

    async def _restart_if_needed(self, engine: Engine, container_id: str) -> None:
        """Restart a container if it still runs with old files, or is a sidecar that is cut off.

        Raises ClusterError if the restart must be retried.
        """
        sidecars = await fetch_sidecars(engine, container_id)
        # Last, so that no restart request goes to a hung Docker daemon. The daemon would act on it
        # much later, even if a user had stopped the container by then.
        member = await fetch_member(engine, container_id)
        container, runs = member.container, self._find_outdated_runs(container_id)
        names = self._list_volumes_owing(container_id)
        if runs and container.is_one_off:
            owed_ids = {run[0] for owed in self._owed.values() for run in owed}
            self._one_off = self._one_off & owed_ids | {container_id}
            for name in names:  # drops the volume's retry, if nothing else is pending
                self._set_sidecars(name, self._sidecars.get(name, set()) - {container_id})
            return
        if runs and not container.is_running:
            raise Conflict(f"the engine lists it as {container.state.status}")
        if runs or (names and member.is_cut_off()):
            if self._is_stopping(container):
                raise Conflict("it was asked to stop, and its grace period has not ended")
            if not runs and container.is_running and not member.can_start:
                raise Conflict("it has joined a container that does not run")
            self._add_sidecars(names, sidecars)
            await self._restart(engine, member, names, runs)
            # Others may have joined the old namespaces while the container was stopping.
            with suppress(ClusterError):
                self._add_sidecars(names, await fetch_sidecars(engine, container_id))
        self._settle(container_id, runs)

    async def _restart(
        self, engine: Engine, member: Member, names: list[str], runs: set[Run]
    ) -> None:
        """Restart a container for the volumes in `names`, and start watching it for crashes.

        `runs` is empty if the container is restarted only because it is a sidecar. Raises
        ClusterError if the restart must be retried.
        """
        container_id, is_down = member.container.id, False
        try:
            await self._request_restart(engine, member.container)
            log.info("volume.container_restarted", volume=names[0], container=container_id)
        except ClusterError as error:
            if runs & self._find_outdated_runs(container_id):
                raise
            if not runs and (
                isinstance(error, Unavailable)
                or (await engine.inspect_container(container_id)).is_running
            ):
                raise
            log.warning("container.not_started", container=container_id, code=error.code)
            if isinstance(error, NotFound) or has_error_tag(error.message):
                return  # a blocked container is reported as such, and started later
            is_down = True
        for volume in filter(None, map(self._volumes.known.get, names)):
            self.on_probation.watch(
                engine, volume, container_id, is_sidecar="pid" in member.joined, is_down=is_down
            )

    async def _request_restart(self, engine: Engine, container: InspectedContainer) -> None:
        """Ask Docker for a restart, and remember the request until it has a response."""
        timeout_s = container.restart_timeout_s
        self._set_stop(container.id, _Stop(container.state.pid, self._now_s() + timeout_s))
        try:
            await engine.restart_container(container.id, timeout_s)
        except Conflict, NotFound:
            self._set_stop(container.id, None)
            raise
        self._set_stop(container.id, None)

    def _is_stopping(self, container: InspectedContainer) -> bool:
        """Return whether Docker may still be stopping this run of a container at our request."""
        stop = self._stops.get(container.id)
        if stop is None or not container.is_running:
            return False
        return stop.pid == container.state.pid and self._now_s() < stop.until_s

    def _set_stop(self, container_id: str, stop: _Stop | None) -> None:
        now_s = self._now_s()
        stops = self._stops | {container_id: stop}
        self._stops = {i: kept for i, kept in stops.items() if kept and now_s < kept.until_s}
        save_state(self._stops_file, self._stops)

    async def _reconnect_sidecars(self, engine: Engine, name: str, container_id: str) -> None:
        self._add_sidecars([name], await fetch_sidecars(engine, container_id))
        self.start_due()

    def _get_pending(self, name: str) -> set[str]:
        """Return the ids of the containers and sidecars to which volume `name` owes a restart."""
        owed = {run[0] for run in self.get_owed(name)} - self._one_off
        return owed.union(self._sidecars.get(name, ()))

    def _list_volumes_owing(self, container_id: str) -> list[str]:
        names = sorted({*self._owed, *self._sidecars})
        return [name for name in names if container_id in self._get_pending(name)]

    def _find_pending(self, name: str) -> list[str]:
        """Return the ids of the containers to restart for volume `name`, the sidecars first."""
        return [*sorted(self._sidecars.get(name, ())), *(run[0] for run in self._find_owed(name))]

    def _find_outdated_runs(self, container_id: str) -> set[Run]:
        """Return the container's current run if it began before a change of one of its volumes."""
        names = self._list_volumes_owing(container_id)
        return {run for name in names for run in self._find_owed(name) if run[0] == container_id}

    def _find_owed(self, name: str) -> list[Run]:
        """Return the running containers of volume `name` that need a restart, oldest first."""
        runs = [container.run for container in self._volumes.containers(name)]
        self.note_running(name, runs)
        return [run for run in runs if run in self.get_owed(name) and run[0] not in self._one_off]

    def _add_sidecars(self, names: list[str], sidecars: set[str]) -> None:
        for sidecar in sidecars:
            # Its own volumes must still wait for it if its run ends with a pid namespace.
            for name in {*names, *self._list_volumes_owing(sidecar)}:
                self._set_sidecars(name, {sidecar, *self._sidecars.get(name, ())})

    def _settle(self, container_id: str, runs: set[Run]) -> None:
        """Drop a container's pending restarts as a sidecar, and those of `runs`."""
        for name in self._list_volumes_owing(container_id):
            self._set_owed(name, self.get_owed(name) - runs)
            self._set_sidecars(name, self._sidecars.get(name, set()) - {container_id})

    def _set_owed(self, name: str, runs: set[Run]) -> None:
        self._store(self._file, self._owed, name, runs)

    def _set_sidecars(self, name: str, sidecars: set[str]) -> None:
        self._store(self._sidecars_file, self._sidecars, name, sidecars)

    def _store[T](self, file: Path, table: dict[str, set[T]], name: str, entries: set[T]) -> None:
        before = table.pop(name, set())
        if entries:
            table[name] = entries
        if not self._get_pending(name):
            self._retries.pop(name, None)
        if entries != before:
            save_state(file, table)
