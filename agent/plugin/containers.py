"""The containers that see a volume: notifies them of new files, and reports them to the managers.

A signal goes to the container's first process, found through /proc; no right on the engine is
needed. A restart needs the engine's socket, which the node's administrator must allow, because it
is as good as root. Never ask the engine about a container while it mounts a volume: it answers only
when that has ended.
"""

import asyncio
import signal
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

import structlog

from strongroom.agent.plugin.engine import SHORT_ID, Engine
from strongroom.agent.plugin.volumes import Volume, Volumes
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.wire import VolumeReport, VolumeUse

log = structlog.get_logger(__name__)

AGAIN_S: Final = 5.0
"""A program may read its files first and install its handler later."""
POLL_S: Final = 1.0
"""How often it looks while the engine starts or ends a container."""
START_S: Final = 15.0
"""How long it looks that often after a mount; a busy engine takes some seconds."""
LOOK_EVERY_S: Final = 30.0
"""Containers also end without a call of the engine, for example while the agent is away."""


class Containers:
    """The containers of this agent's volumes."""

    def __init__(
        self,
        volumes: Volumes,
        engine: Engine | None,
        group: asyncio.TaskGroup,
        now_s: Callable[[], float],
    ) -> None:
        """`engine`: None if the agent may not restart containers."""
        self._volumes = volumes
        self._engine = engine
        self._group = group
        self._now_s = now_s
        self._tasks: dict[str, asyncio.Task[None]] = {}
        """Notifications that are under way, by volume name."""
        self._again: set[str] = set()
        self._errors: dict[str, str] = {}
        self._look_at_s = 0.0
        self._changes_until_s = 0.0
        self._found: dict[str, VolumeReport] = {}
        self._reported: dict[str, tuple[int, VolumeReport]] = {}

    @property
    def may_restart(self) -> bool:
        """Whether the agent has the engine's socket."""
        return self._engine is not None

    def notify(self, volumes: Iterable[Volume]) -> None:
        """Notify the containers of these volumes that their files changed, in separate tasks."""
        for volume in volumes:
            if not (volume.signal or volume.restart):
                continue
            if volume.name in self._tasks:
                self._again.add(volume.name)
            else:
                task = self._group.create_task(self._notify(volume))
                self._tasks[volume.name] = task

    def look_soon(self) -> None:
        """Look for the containers again when the engine has started or ended one."""
        self._changes_until_s = self._now_s() + START_S
        self._look_at_s = min(self._look_at_s, self._now_s() + POLL_S)

    def reports(self, link: int) -> tuple[VolumeReport, ...]:
        """Return what was not reported over `link` yet, and mark it as reported."""
        now_s = self._now_s()
        if now_s >= self._look_at_s:
            self._look_at_s = now_s + (POLL_S if now_s < self._changes_until_s else LOOK_EVERY_S)
            self._found = self._look()
        news = [one for i, one in self._found.items() if self._reported.get(i) != (link, one)]
        gone = [
            VolumeReport(service_id, ())
            for service_id, (_, one) in self._reported.items()
            if service_id not in self._found and one.volumes
        ]
        self._reported.update((one.service_id, (link, one)) for one in (*news, *gone))
        return (*news, *gone)

    def cancel(self) -> None:
        """Cancel all notifications."""
        for task in self._tasks.values():
            task.cancel()

    def _look(self) -> dict[str, VolumeReport]:
        uses: dict[str, list[VolumeUse]] = {}
        for volume, service in self._volumes.in_use():
            found = self._volumes.containers(volume.name)
            containers = tuple(sorted(one.container_id[:SHORT_ID] for one in found))
            error = self._volumes.faults.get(volume.name) or self._errors.get(volume.name, "")
            uses.setdefault(service.service_id, []).append(
                VolumeUse(volume.name, containers, error)
            )
        return {i: VolumeReport(i, tuple(found)) for i, found in uses.items()}

    async def _notify(self, volume: Volume) -> None:
        try:
            while True:
                self._again.discard(volume.name)
                error = await (self._restart(volume) if volume.restart else self._signal(volume))
                self._errors[volume.name] = error
                if error:
                    log.warning("volume.not_notified", volume=volume.name, reason=error)
                self._look_at_s = 0.0
                if volume.name not in self._again:
                    return
        finally:
            del self._tasks[volume.name]

    async def _signal(self, volume: Volume) -> str:
        """Signal the containers' first processes; return what went wrong, or ""."""
        number = signal.Signals[f"SIG{volume.signal}"]
        signalled: set[str] = set()
        waiting = self._send(volume, number, signalled)
        if waiting:
            await asyncio.sleep(AGAIN_S)
            waiting = self._send(volume, number, signalled)
        log.info("volume.signalled", volume=volume.name, signal=volume.signal, count=len(signalled))
        if waiting:
            return f"container {', '.join(sorted(waiting))} does not handle {number.name}"
        return ""

    def _send(self, volume: Volume, number: signal.Signals, signalled: set[str]) -> set[str]:
        """Signal the containers that were not signalled yet; return those that do not handle it."""
        waiting = set()
        for container in self._volumes.containers(volume.name):
            short = container.container_id[:SHORT_ID]
            if short in signalled:
                continue
            if not container.handles(number):
                waiting.add(short)
                continue
            with suppress(ProcessLookupError):
                signal.pidfd_send_signal(container.pidfd, number)
                signalled.add(short)
        return waiting

    async def _restart(self, volume: Volume) -> str:
        """Restart the containers through the engine; return what went wrong, or ""."""
        if self._engine is None:
            return "the agent may not restart containers; start it with --engine-socket"
        for container_id in {one.container_id for one in self._volumes.containers(volume.name)}:
            try:
                await self._engine.restart_container(container_id)
            except ClusterError as error:
                return f"container {container_id[:SHORT_ID]} was not restarted: {error.message}"
            log.info("volume.container_restarted", volume=volume.name, container=container_id)
        return ""
