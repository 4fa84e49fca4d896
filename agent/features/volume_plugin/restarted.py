"""Watches containers after `on-change-restart` for failures, by the same rules as `exec`.

The agent never starts a failed container again: that is left to its restart policy. Source:
docs/design/internals.md#restarts.
"""

import asyncio
import signal
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Final

from strongroom.agent.features.volume_plugin.engine import Engine, InspectedContainer
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.agent.programs.restart import PROBATION_S, PROOF_S
from strongroom.cluster.protocol.errors import ClusterError, NotFound
from strongroom.cluster.protocol.notices import RESTART_FAILED, RESTARTING, UNPROVEN

PERIOD_S: Final = 1.0
_KILLED: Final = 128 + signal.SIGKILL
_ORDERLY: Final = frozenset({0, 128 + signal.SIGTERM, _KILLED})
"""The exit codes of a container that has finished, or that somebody has stopped."""


@dataclass(slots=True)
class _Probation:
    """The observed state of one container since the last change of its files."""

    volume: str
    is_sidecar: bool
    has_started: bool
    is_down: bool = False
    """Whether its restart has left it stopped. That lasts until it runs or is removed."""
    notice: str = UNPROVEN
    running_s: float = 0.0
    restart_count: int | None = None

    def judge(self, container: InspectedContainer) -> bool:
        """Update the notice after another period; return whether to go on watching."""
        state, count = container.state, container.restart_count
        has_crashed = self.restart_count is not None and count > self.restart_count
        self.restart_count = count
        if state.status in {"exited", "dead"}:
            has_crashed = self.has_started and state.exit_code not in _ORDERLY
            # The kernel kills a sidecar when the container that it belongs to crashes.
            self.is_down |= has_crashed or (self.is_sidecar and state.exit_code == _KILLED)
            if not has_crashed:
                self.notice = RESTART_FAILED if self.notice == RESTART_FAILED else ""
                return self.is_down
        else:
            self.is_down = False
        if has_crashed:
            self.notice, self.running_s = RESTART_FAILED, 0.0
        elif state.status != "restarting":
            self.has_started = True
            self.running_s += PERIOD_S
        if self.notice != RESTART_FAILED:
            proof = UNPROVEN if self.running_s < PROOF_S else ""
            self.notice = proof if self.running_s else RESTARTING
        return self.running_s < PROBATION_S


class RestartedContainers:
    """The containers that were restarted lately, or have failed since."""

    def __init__(self, group: asyncio.TaskGroup, on_change: Callable[[], None]) -> None:
        """`on_change`: called when the result of `list_down` has changed."""
        self._on_change = on_change
        self._group = group
        self._watched: dict[tuple[str, str], _Probation] = {}
        """By the service's name and the container's id."""
        self._files: Mapping[str, object] = {}
        self._task: asyncio.Task[None] | None = None

    def watch(
        self, engine: Engine, volume: Volume, container_id: str, *, is_sidecar: bool, is_down: bool
    ) -> None:
        """Begin to watch a container. `is_down`: the engine stopped it, but did not start it."""
        self._watched[volume.service, container_id] = _Probation(
            volume.name,
            is_sidecar,
            has_started=not is_down,
            is_down=is_down,
            notice=RESTART_FAILED if is_down else UNPROVEN,
        )
        if self._task is None or self._task.done():
            self._task = self._group.create_task(self._poll(engine))

    def follow(self, files: Mapping[str, object]) -> None:
        """Forget the failures of services whose files have changed since.

        `files`: a value that identifies each service's present files, by service name.
        """
        for (service, container_id), probation in list(self._watched.items()):
            if service not in files:
                del self._watched[service, container_id]
            elif probation.notice == RESTART_FAILED and files[service] != self._files.get(service):
                self._watched[service, container_id] = replace(
                    probation, has_started=False, notice=UNPROVEN, running_s=0.0, restart_count=None
                )
        self._files = files

    def list_notices(self) -> Iterator[tuple[str, str]]:
        """Yield the service's name and the notice of each container."""
        for (service, _), probation in self._watched.items():
            yield service, probation.notice

    def list_down(self, volume_name: str) -> list[str]:
        """Return the containers that a volume's restart has left stopped, in restart order."""
        return [
            container_id
            for (_, container_id), probation in self._watched.items()
            if probation.volume == volume_name and probation.is_down
        ]

    def cancel(self) -> None:
        """Stop watching."""
        if self._task is not None:
            self._task.cancel()

    async def _poll(self, engine: Engine) -> None:
        while self._watched:
            await asyncio.sleep(PERIOD_S)
            for key, probation in list(self._watched.items()):
                was_down = probation.is_down
                try:
                    goes_on = probation.judge(await engine.inspect_container(key[1]))
                except ClusterError as error:
                    goes_on = not isinstance(error, NotFound)
                if not goes_on and self._watched.get(key) is probation:
                    del self._watched[key]
                if was_down != (goes_on and probation.is_down):
                    self._on_change()
