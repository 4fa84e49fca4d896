"""One agent of a fleet: the real agent without its control socket and workload sockets.

Its session, connections, certificates, mount table and loop are those of `agent.main`. In addition
it records when each version was written and acknowledged.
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
"""The tick interval: the longest that the session allows, as ticks dominate a fleet's work."""


@dataclass(slots=True)
class HeldVersion:
    """A version in an agent's files. Moments are CLOCK_MONOTONIC seconds."""

    version: int
    written_s: float
    acked_s: float | None = None
    """When the ack had been handed to the connection."""


class Witness:
    """Records which version of each secret an agent has, and since when, across its restarts."""

    def __init__(self) -> None:
        self.held: dict[str, HeldVersion] = {}
        self.applied = 0

    def written(self, versions: dict[str, int]) -> None:
        """Note what is in the files now."""
        self.applied += 1
        now_s = time.monotonic()
        for gone in self.held.keys() - versions.keys():
            del self.held[gone]
        for name, version in versions.items():
            known = self.held.get(name)
            if known is None or known.version != version:
                self.held[name] = HeldVersion(version, now_s)

    def acked(self) -> None:
        """Record that all current versions were acknowledged."""
        now_s = time.monotonic()
        for held in self.held.values():
            if held.acked_s is None:
                held.acked_s = now_s


class SimulatedAgent(Agent):
    """An agent in the fleet's process."""

    def __init__(
        self, base: Path, proof: MountProof, witness: Witness, clock: Clock, entropy: Entropy
    ) -> None:
        super().__init__(config_of(base), clock, entropy)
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
        """How many connections it has opened since it started."""
        return self._connections._count

    def cut(self) -> None:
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
        self.witness.acked()

    def _note_written(self) -> None:
        versions: dict[str, int] = {}
        for service in self._table.mounted.values():
            for file in service.files:
                known = versions.get(file.name, file.version)
                versions[file.name] = min(known, file.version)
        self.witness.written(versions)


def config_of(base: Path) -> AgentConfig:
    """Return the configuration of the agent whose directory is `base`."""
    return AgentConfig(
        data_dir=base / "data",
        run_dir=base / "run",
        mounts=MountKind.GIVEN,
        given_root=base / "given",
    )
