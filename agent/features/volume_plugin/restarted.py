"""Watches for containers that crash soon after being restarted with new files.

The time limits are the same as for `strongroom-agent exec --restart-on-change`. The agent never
starts a crashed container again, but leaves that to Docker's restart policy. Source:
docs/design/internals.md#restarts.
"""

import asyncio
import signal
from collections.abc import Awaitable, Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from strongroom.agent.features.volume_plugin.engine import KILLED, Engine, InspectedContainer
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.agent.programs.restart import PROBATION_S, PROOF_S, find_proof_s
from strongroom.cluster.protocol.errors import ClusterError, NotFound
from strongroom.cluster.protocol.task_states import NoticeCode

PERIOD_S: Final = 1.0
_ORDERLY: Final = frozenset({0, 128 + signal.SIGTERM, KILLED})
"""The container exit codes that do not count as a crash: success, SIGTERM and SIGKILL."""


@dataclass(slots=True)
class _Probation:
    """The state of a container that is being watched for crashes after a restart."""

    volume: str
    is_sidecar: bool
    has_started: bool
    is_down: bool = False
    """Whether the container is stopped because it failed to restart, or crashed afterwards.

    This stays True until the container runs again or is removed.
    """
    notice: NoticeCode | None = NoticeCode.UNPROVEN
    running_s: float = 0.0
    proof_s: float = PROOF_S
    restart_count: int | None = None
    has_lost_sidecars: bool = False
    """Whether a crash has cut off the container's sidecars again."""

    def judge(self, container: InspectedContainer) -> bool:
        """Update a restarted container's status from the latest `docker inspect` result.

        Call this every `PERIOD_S` seconds. Returns whether the container must still be watched.
        """
        state, count = container.state, container.restart_count
        has_crashed = self.restart_count is not None and count > self.restart_count
        self.restart_count = count
        if state.status in {"exited", "dead"}:
            has_crashed = self.has_started and state.exit_code not in _ORDERLY
            # The kernel kills a sidecar when the container that it belongs to crashes.
            self.is_down |= has_crashed or (self.is_sidecar and state.exit_code == KILLED)
            if not has_crashed:
                self.notice = self.notice if self.notice is NoticeCode.RESTART_FAILED else None
                return self.is_down
        else:
            self.is_down = False
        if has_crashed:
            self.proof_s = max(self.proof_s, find_proof_s(self.running_s))
            self.notice, self.running_s = NoticeCode.RESTART_FAILED, 0.0
            self.has_lost_sidecars = True
        elif state.status != "restarting":
            self.has_started = True
            self.running_s += PERIOD_S
        if self.notice is not NoticeCode.RESTART_FAILED or self.running_s >= self.proof_s:
            proof = NoticeCode.UNPROVEN if self.running_s < PROOF_S else None
            self.notice = proof if self.running_s else NoticeCode.RESTARTING
        return self.running_s < PROBATION_S


class RestartedContainers:
    """Watches recently restarted containers, and remembers which of them have failed."""

    def __init__(
        self,
        group: asyncio.TaskGroup,
        on_change: Callable[[], None],
        on_stable: Callable[[Engine, str, str], Awaitable[None]],
    ) -> None:
        """Set up the watcher. `on_change` is called when a container fails or recovers.

        `on_stable` gets the volume's name and the container's id when a container that had crashed
        has run for `PROOF_S` seconds.
        """
        self._on_stable = on_stable
        self._on_change = on_change
        self._group = group
        self._watched: dict[tuple[str, str], _Probation] = {}
        """The state of each restarted container, keyed by (service name, container id)."""
        self._files: Mapping[str, object] = {}
        self._task: asyncio.Task[None] | None = None

    def watch(
        self, engine: Engine, volume: Volume, container_id: str, *, is_sidecar: bool, is_down: bool
    ) -> None:
        """Start watching a restarted container for crashes.

        `is_down` means that the restart failed: Docker stopped the container, but could not start
        it again.

        `is_sidecar` marks a container that has joined another container's pid namespace. A sidecar
        is killed whenever that other container stops.
        """
        self._watched[volume.service, container_id] = _Probation(
            volume.name,
            is_sidecar,
            has_started=not is_down,
            is_down=is_down,
            notice=NoticeCode.RESTART_FAILED if is_down else NoticeCode.UNPROVEN,
        )
        if self._task is None or self._task.done():
            self._task = self._group.create_task(self._poll(engine))

    def follow(self, files: Mapping[str, object]) -> None:
        """Stop reporting a container's failed restart once its service's files change again.

        The new files may fix the problem. `files` has each service's current files, keyed by
        service name.
        """
        for (service, container_id), probation in list(self._watched.items()):
            if service not in files:
                del self._watched[service, container_id]
            elif probation.notice is NoticeCode.RESTART_FAILED and files[
                service
            ] != self._files.get(service):
                self._watched[service, container_id] = replace(
                    probation,
                    has_started=False,
                    notice=NoticeCode.UNPROVEN,
                    running_s=0.0,
                    restart_count=None,
                )
        self._files = files

    def list_notices(self) -> Iterator[tuple[str, NoticeCode]]:
        """Yield (service name, notice) for each restarted container that is in doubt."""
        for (service, _), probation in self._watched.items():
            if probation.notice is not None:
                yield service, probation.notice

    def list_down(self, volume_name: str) -> list[str]:
        """Return the ids of a volume's containers that are stopped after a failed restart.

        The ids are in the order in which the containers were restarted.
        """
        return [
            container_id
            for (_, container_id), probation in self._watched.items()
            if probation.volume == volume_name and probation.is_down
        ]

    def cancel(self) -> None:
        """Stop watching the restarted containers."""
        if self._task is not None:
            self._task.cancel()

    async def _poll(self, engine: Engine) -> None:
        while self._watched:
            await asyncio.sleep(PERIOD_S)
            for key, probation in list(self._watched.items()):
                was_down = probation.is_down
                try:
                    goes_on = probation.judge(await engine.inspect_container(key[1]))
                    if probation.has_lost_sidecars and probation.running_s >= PROOF_S:
                        await self._on_stable(engine, probation.volume, key[1])
                        probation.has_lost_sidecars = False
                except ClusterError as error:
                    goes_on = not isinstance(error, NotFound)
                if not goes_on and self._watched.get(key) is probation:
                    del self._watched[key]
                if was_down != (goes_on and probation.is_down):
                    self._on_change()
