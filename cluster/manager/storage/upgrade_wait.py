"""Keeps an upgraded manager from raising the store's format while older managers still serve.

Raising the format locks the older managers out. If the first upgraded manager did so, its peers
would stop, and nobody could go back. So it waits until no older manager runs, and a majority runs
this release. Its etcd member votes meanwhile, so the older managers go on serving.

Each running manager announces the newest format that it reads, in its liveness record. A waiting
manager does too. The older managers therefore list it as ready, and count on its vote.

Source: docs/how-to/upgrade.md.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from strongroom.cluster.control.operations import upgrade
from strongroom.cluster.dispatcher.presence import mark_down
from strongroom.cluster.host.system import Clock
from strongroom.cluster.manager.duties import DUTY_TTL_S, ORPHAN_AFTER_S
from strongroom.cluster.manager.storage.engine_start import StartedEngine, describe_waiting
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.errors import StaleVersion, StorageFull, Unavailable
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal.unlock import SealFileContents
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.sealed_store import SealedStore

POLL_S: Final = 0.25
PROVEN_ALIVE_S: Final = DUTY_TTL_S + 2.0
"""How long an older manager's liveness record must last to show that the manager still runs.

The record of a stopped manager remains for `DUTY_TTL_S`, and an election in etcd extends that.
"""
PROVEN_GONE_S: Final = 2.0
"""How long an older manager's liveness record must be absent to show that the manager has stopped.

A running manager that has lost its record, for example while there was no quorum, stores it again.
"""


class Progress(NamedTuple):
    """How far an unlocked manager has got with the upgrade of its store."""

    state: State
    step: str
    obstacle: StorageFull | None = None
    """The error that the upgrade cannot get past without an operator."""


@dataclass(slots=True)
class UpgradeWait:
    """Upgrades the store of a starting manager as soon as that stops no other manager."""

    store: SealedStore
    started: StartedEngine
    contents: SealFileContents
    clock: Clock
    report: Callable[[Progress], None]
    _seen: dict[ManagerId, int] = field(default_factory=dict)
    """The newest format that each running manager reads, as of the last look."""
    _seen_since_s: float = 0.0
    _began_s: float = 0.0

    async def run(self) -> None:
        """Return when the store has the newest format, and its records are converted."""
        self._began_s = self.clock.monotonic_s()
        announcing: asyncio.Task[None] | None = None
        try:
            while (progress := await self._try_upgrade()) is not None:
                self.report(progress)
                announcing = announcing or asyncio.create_task(self._announce(), name="alive")
                await asyncio.sleep(POLL_S)
        finally:
            if announcing is not None:
                announcing.cancel()
                await asyncio.gather(announcing, return_exceptions=True)

    async def _announce(self) -> None:
        own = ManagerId(self.contents.manager_id)
        name, value = f"{upgrade.ALIVE_PREFIX}{own}", upgrade.liveness_value(own)
        while True:
            record = await self.store.engine.campaign(name, value, DUTY_TTL_S, take_over=True)
            try:
                await record.lost()
            finally:
                await record.resign()

    async def _try_upgrade(self) -> Progress | None:
        """Upgrade the store if that is allowed now. Otherwise, return why it is not upgraded."""
        try:
            if self.store.view.format < NEWEST_FORMAT and (why := await self._look_at_peers()):
                return why
            await upgrade_store(self.store, str(self.contents.identity), self.clock.now_s())
        except StorageFull as full:
            obstacle = StorageFull(f"the store cannot be upgraded, because {full.message}")
            return Progress(State.STARTING, obstacle.message, obstacle)
        except Unavailable:
            self._seen = {}
            return Progress(State.STARTING, await describe_waiting(self.started))
        except StaleVersion:  # another manager was quicker
            return Progress(State.STARTING, "upgrading the store")
        return None

    async def _look_at_peers(self) -> Progress | None:
        """Return what this manager must wait for, or None if it may raise the format.

        Raises Unavailable without a quorum, and StorageFull if nobody can announce anything.
        """
        engine = await self.store.engine.status()
        voters = sum(not member.is_learner for member in engine.members)
        if voters <= 1:
            return None
        if engine.alarms:
            raise StorageFull
        # etcd answers this read only once this manager's member has caught up with the majority.
        announced = upgrade.announced_formats(await self.store.engine.holders())
        own, now_s = ManagerId(self.contents.manager_id), self.clock.monotonic_s()
        running = announced | {own: NEWEST_FORMAT}
        older = frozenset(manager for manager, reads in running.items() if reads < NEWEST_FORMAT)
        if self._seen != running:
            self._seen, self._seen_since_s = running, now_s
        unchanged_s = now_s - self._seen_since_s
        if not older and len(running) >= voters:
            return None
        if not older and 2 * len(running) > voters and unchanged_s >= PROVEN_GONE_S:
            return None
        await self._release_nodes()
        if not older or unchanged_s < PROVEN_ALIVE_S or announced.get(own) != NEWEST_FORMAT:
            return Progress(State.STARTING, "checking which release the other managers run")
        return Progress(State.WAITING, self._describe_wait(older, running, voters))

    def _describe_wait(
        self, older: frozenset[ManagerId], running: Mapping[ManagerId, int], voters: int
    ) -> str:
        names = sorted(stored.record.name for stored in self.store.view.managers.intact(older))
        waiting = f"waiting for the upgrade of {', '.join(names) or 'the other managers'}"
        if 2 * (len(running) - 1) > voters:
            return f"{waiting}; the next manager may be upgraded"
        return (
            f"{waiting}; only {len(running)} of {voters} managers run, so the cluster will stop "
            "while the next one is upgraded"
        )

    async def _release_nodes(self) -> None:
        """Mark as down the nodes that have found no other manager since this one's restart.

        The older managers would not, because they take this manager for one that serves.
        """
        if self.clock.monotonic_s() - self._began_s < ORPHAN_AFTER_S:
            return
        for stored in list(self.store.view.node_statuses.intact()):
            status = stored.record
            if status.manager_id == self.contents.manager_id and status.state is NodeState.READY:
                await mark_down(self.store, status, self.clock)
