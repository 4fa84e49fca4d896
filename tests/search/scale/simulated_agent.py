"""An agent for scale tests: the real agent without its control socket and workload sockets.

The session, connections, certificates, mount table and event handling come from `agent.main`. In
addition, this agent records when it wrote and acknowledged each secret version.
"""

import asyncio
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from strongroom.agent.config import AgentConfig, MountKind
from strongroom.agent.main import Agent
from strongroom.agent.mounts.proof import MountProof
from strongroom.agent.session import effects
from strongroom.cluster.host.system import Clock, Entropy
from tests.search.scale.directories import DirectoryTable

TICK_S: Final = 1.0
"""The interval between a simulated agent's timer ticks.

Ticks use most of the simulator's CPU time. So they are as rare as the agent's session code allows.
"""


@dataclass(slots=True)
class HeldVersion:
    """A secret version that an agent has, and when the agent wrote and acknowledged it.

    The times come from the monotonic clock.
    """

    version: int
    written_s: float
    acked_s: float | None = None
    """When the agent sent its ack for this version, or None if it has not done so yet."""


class VersionLog:
    """Records which version of each secret one agent has, and since when.

    The record survives a restart of the agent.
    """

    def __init__(self) -> None:
        self.held: dict[str, HeldVersion] = {}
        self.applied = 0

    def record_write(self, versions: dict[str, int]) -> None:
        """Record that the agent's files now contain `versions`, keyed by secret name."""
        self.applied += 1
        now_s = time.monotonic()
        for gone in self.held.keys() - versions.keys():
            del self.held[gone]
        for name, version in versions.items():
            known = self.held.get(name)
            if known is None or known.version != version:
                self.held[name] = HeldVersion(version, now_s)

    def record_ack(self) -> None:
        """Record that all current versions were acknowledged."""
        now_s = time.monotonic()
        for held in self.held.values():
            if held.acked_s is None:
                held.acked_s = now_s


class SimulatedAgent(Agent):
    """An agent without local sockets, which shares its process with many other agents."""

    def __init__(
        self, base: Path, proof: MountProof, witness: VersionLog, clock: Clock, entropy: Entropy
    ) -> None:
        super().__init__(build_config(base), clock, entropy)
        self.witness = witness
        self._table = DirectoryTable(self._config, proof, self._note_written)

    @property
    def is_synced(self) -> bool:
        """Whether the agent has a session and has received its assignments."""
        session = getattr(self, "_session", None)
        return session is not None and session.is_synced

    @property
    def services_in_place(self) -> int:
        """The number of services whose files the agent has."""
        return len(self._table._entries)

    @property
    def connections_opened(self) -> int:
        """The number of connections to managers that this agent has opened since its start."""
        return self._connections._count

    def abort_connections(self) -> None:
        """Abort every connection, as a network fault would."""
        for opened in self._connections._connections.values():
            opened.websocket.transport.abort()

    async def _serve(self, stop: asyncio.Event) -> None:
        await self._carry_out(self._session.on_tick(self._clock.boottime_s()))
        self._connections.open()
        try:
            while not stop.is_set():
                await self._handle_next_event()
        finally:
            self._on_change.cancel()
            self._health.cancel()
            await self._connections.close_all()

    async def _handle_next_event(self) -> None:
        await self._handle_event(await self._connections.next_event(TICK_S))

    async def _apply(self, work: effects.Apply) -> None:
        await super()._apply(work)
        self.witness.record_ack()

    def _note_written(self) -> None:
        versions: dict[str, int] = {}
        for service in self._table.mounted.values():
            for file in service.files:
                known = versions.get(file.name, file.version)
                versions[file.name] = min(known, file.version)
        self.witness.record_write(versions)


def build_config(base: Path) -> AgentConfig:
    """Return the configuration of the agent whose directory is `base`."""
    return AgentConfig(
        data_dir=base / "data",
        run_dir=base / "run",
        mounts=MountKind.GIVEN,
        given_root=base / "given",
    )
