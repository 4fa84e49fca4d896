"""Restarts the containers of a volume when its files change, and retries failed restarts.

The volume option `on-change-restart` turns this on.

A pending restart is dropped if the container stops, because Docker's restart request would start
the container again. It is also dropped if somebody else restarts the container. Source:
docs/design/internals.md#notifications.
"""

import asyncio
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from typing import Final, NamedTuple

import structlog

from strongroom.agent.features.volume_plugin.admission import BLOCKED_MARK
from strongroom.agent.features.volume_plugin.engine import SHORT_ID, Engine
from strongroom.agent.features.volume_plugin.restarted import RestartedContainers
from strongroom.agent.features.volume_plugin.running import Run, find_sidecars
from strongroom.agent.features.volume_plugin.volumes import Volumes
from strongroom.agent.state_files import load_state, save_state
from strongroom.cluster.protocol.errors import ClusterError, Conflict, NotFound, Unavailable
from strongroom.cluster.protocol.name_lists import join_first
from strongroom.cluster.protocol.notices import NOT_RESTARTED, RESTARTING

log = structlog.get_logger(__name__)

FIRST_PAUSE_S: Final = 5.0
LONGEST_PAUSE_S: Final = 300.0
_MOST_NAMED: Final = 3
_NO_ENGINE_SOCKET: Final = "the agent may not restart containers; start it with --engine-socket"


class _Retry(NamedTuple):
    reason: str
    pause_s: float = 0.0
    due_s: float = 0.0


class Restarts:
    """Tracks and performs the container restarts that are needed after a volume's files change."""

    def __init__(
        self,
        volumes: Volumes,
        engine: Engine | None,
        group: asyncio.TaskGroup,
        now_s: Callable[[], float],
        on_change: Callable[[], None],
        file: Path,
    ) -> None:
        """Load the pending container restarts from `file`, which preserves them across runs.

        `on_change` is called after each restart attempt, and when a restarted container fails or
        recovers.
        """
        self._volumes = volumes
        self._engine = engine
        self._group = group
        self._now_s = now_s
        self._on_change = on_change
        self._file = file
        self._owed = load_state(file, dict[str, set[Run]]) or {}
        self._retries = dict.fromkeys(self._owed, _Retry("the agent was stopped, and tries again"))
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self.on_probation = RestartedContainers(group, on_change)

    def get_owed(self, name: str) -> set[Run]:
        """Return the containers that must still be restarted because volume `name` changed."""
        return self._owed.get(name, set())

    def add(self, name: str, runs: Collection[Run]) -> None:
        """Schedule a restart of the containers in `runs`, because volume `name` has changed."""
        self._retries.pop(name, None)
        self._set_owed(name, self.get_owed(name).union(runs))
        self.start_due()

    def start_due(self) -> None:
        """Start a background task for each volume whose container restarts are due."""
        for name in self._owed.keys() - self._tasks.keys():
            if name not in self._retries or self._now_s() >= self._retries[name].due_s:
                self._tasks[name] = self._group.create_task(self._attempt(name))

    def note_running(self, name: str, runs: Collection[Run]) -> None:
        """Record that only the containers in `runs` are still running with volume `name`.

        Pending restarts of the volume's other containers are dropped.
        """
        self._set_owed(name, self.get_owed(name).intersection(runs))

    def is_under_way(self, name: str) -> bool:
        """Return whether a volume's containers are being restarted, and no attempt has failed."""
        return name in self._tasks and name not in self._retries

    def explain_failure(self, name: str) -> str:
        """Return a message about the containers of volume `name` that failed to restart.

        Returns an empty string if there was no failure.
        """
        if name in self._retries:
            owed = sorted(container_id[:SHORT_ID] for container_id, _ in self._owed[name])
            reason = self._retries[name].reason
            return f"container {join_first(owed, _MOST_NAMED)} was not restarted: {reason}"
        down = [] if name in self._tasks else self.on_probation.list_down(name)
        # Not the engine's message: it is long, has the cause at its end, and may quote a command.
        ids = " ".join(container_id[:SHORT_ID] for container_id in down[:_MOST_NAMED])
        return ids and (
            f"container {ids} is stopped since its restart; run `docker start {ids}`, or remove it"
        )

    def list_notices(self) -> Iterator[tuple[str, str]]:
        """Yield (service name, status message) for each unfinished or failed container restart."""
        known = self._volumes.known
        restarting = {known[name].service for name in known if self.is_under_way(name)}
        yield from ((service, RESTARTING) for service in restarting)
        for service, notice in self.on_probation.list_notices():
            # How a container ends for a restart says nothing about the new files.
            if service not in restarting:
                yield service, notice
        yield from ((known[name].service, NOT_RESTARTED) for name in self._retries if name in known)

    def cancel(self) -> None:
        """Cancel the tasks that restart containers. Unfinished restarts remain pending."""
        self.on_probation.cancel()
        for task in self._tasks.values():
            task.cancel()

    async def _attempt(self, name: str) -> None:
        """Try once to restart each container of volume `name` that has a pending restart.

        Restarts that become pending during this call are included.
        """
        failed: set[Run] = set()
        reason = ""
        try:
            while due := [run for run in self._find_owed(name) if run not in failed]:
                run = due[0]
                # Before any request: another volume's task may be about to stop a sidecar.
                sidecars = find_sidecars(run[0])
                try:
                    await self._restart(await self._reach_engine(run), name, run, sidecars)
                except ClusterError as error:
                    failed.add(run)
                    reason = error.message
                    log.warning("volume.not_notified", volume=name, reason=reason)
                else:
                    self._set_owed(name, self.get_owed(name) - {run})
        finally:
            del self._tasks[name]
        if name in self._owed:
            last_pause_s = self._retries[name].pause_s if name in self._retries else 0.0
            pause_s = min(2 * last_pause_s or FIRST_PAUSE_S, LONGEST_PAUSE_S)
            self._retries[name] = _Retry(reason, pause_s, self._now_s() + pause_s)
        self._on_change()

    async def _reach_engine(self, run: Run) -> Engine:
        """Return the Docker client after Docker has confirmed that a container is running.

        `run` identifies the container. Raises ClusterError if there is no confirmation.

        Call this before each restart, so that no restart request goes to a hung Docker daemon. The
        daemon would act on it much later, even if a user had stopped the container by then.
        """
        if self._engine is None:
            raise Unavailable(_NO_ENGINE_SOCKET)
        status = (await self._engine.inspect_container(run[0])).state.status
        if status not in {"running", "paused"}:
            raise Conflict(f"the engine lists it as {status}")
        return self._engine

    async def _restart(self, engine: Engine, name: str, run: Run, sidecars: list[str]) -> None:
        """Restart a container of volume `name`, if the container is still running.

        `run` identifies the container. `sidecars` has the ids of other containers that share its
        pid namespace. The restart kills them, so they are restarted afterwards.

        Raises ClusterError if the restart must be retried.
        """
        if run not in self._find_runs(name):
            return
        volume = self._volumes.find(name)
        # Its restart kills its sidecars, so they are restarted after it.
        for member in (run[0], *sidecars):
            is_sidecar, is_down = member in sidecars, False
            try:
                if is_sidecar and (await engine.inspect_container(member)).is_one_off:
                    continue
                await engine.restart_container(member)
                log.info("volume.container_restarted", volume=name, container=member)
            except ClusterError as error:
                if run in self._find_runs(name):
                    raise
                log.warning("container.not_started", container=member, code=error.code)
                if isinstance(error, NotFound) or BLOCKED_MARK in error.message:
                    continue  # a blocked container is reported as such, and started later
                is_down = True
            self.on_probation.watch(engine, volume, member, is_sidecar=is_sidecar, is_down=is_down)

    def _find_runs(self, name: str) -> list[Run]:
        return [container.run for container in self._volumes.containers(name)]

    def _find_owed(self, name: str) -> list[Run]:
        """Return the running containers of volume `name` that need a restart, oldest first.

        In this order, a container comes before the sidecars that share its pid namespace.
        """
        runs = self._find_runs(name)
        self.note_running(name, runs)
        return [run for run in runs if run in self.get_owed(name)]

    def _set_owed(self, name: str, runs: set[Run]) -> None:
        before = self._owed.pop(name, set())
        if runs:
            self._owed[name] = runs
        else:
            self._retries.pop(name, None)
        if runs != before:
            save_state(self._file, self._owed)
