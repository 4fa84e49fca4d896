"""Keeps an upgraded manager from raising the store's format while older managers still serve.

Raising the format locks the older managers out. If the first upgraded manager did so, its peers
would stop, and nobody could go back. So it waits until no older manager runs, and a majority runs
this release. Its etcd member votes meanwhile, so the older managers go on serving.

Each running manager announces the newest format that it reads, in its liveness record. A waiting
manager does too. The older managers therefore list it as ready, and count on its vote. It also
follows changes of the unlock keys and the root key, so that a removed key stops opening it.

Source: docs/how-to/upgrade.md.
"""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from strongroom.cluster.config import Config
from strongroom.cluster.control.operations import upgrade
from strongroom.cluster.dispatcher.presence import mark_down
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.duties import DUTY_TTL_S, ORPHAN_AFTER_S
from strongroom.cluster.manager.keys.root_key import RootKeyShares
from strongroom.cluster.manager.keys.unlocking import SealFile, UnlockKeyFollower
from strongroom.cluster.manager.storage.engine_start import StartedEngine, describe_waiting
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.errors import StaleVersion, StorageFull, Unavailable
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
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
    seal_file: SealFile
    config: Config
    clock: Clock
    entropy: Entropy
    report: Callable[[Progress], None]
    _older_since_s: dict[ManagerId, float] = field(default_factory=dict)
    """Since when each older manager's liveness record has been seen without a break."""
    _older_seen_s: float = 0.0
    """The last moment at which an older manager ran, or may have run."""
    _began_s: float = 0.0

    @property
    def _own_id(self) -> ManagerId:
        return ManagerId(self.seal_file.contents.manager_id)

    async def run(self) -> None:
        """Return when the store has the newest format, and its records are converted."""
        self._began_s = self._older_seen_s = self.clock.monotonic_s()
        if (progress := await self._try_upgrade()) is None:
            return
        async with asyncio.TaskGroup() as group:
            meanwhile = [group.create_task(work) for work in self._take_part()]
            while progress is not None:
                self.report(progress)
                await asyncio.sleep(POLL_S)
                progress = await self._try_upgrade()
            for task in meanwhile:
                task.cancel()

    def _take_part(self) -> Iterator[Coroutine[None, None, None]]:
        """Yield the work that the older managers expect of every manager that runs."""
        yield self._announce()
        # This stores fields that the previous release would refuse in an even older format.
        if self.store.view.format == NEWEST_FORMAT - 1:
            file, own = self.seal_file, self._own_id
            repeat = self.store.view.suspensions.repeat_if_damaged
            yield repeat(UnlockKeyFollower(file, self.store, own, self.config).run)
            yield repeat(RootKeyShares(file, self.store, own, self.entropy).run)

    async def _announce(self) -> None:
        name, value = f"{upgrade.ALIVE_PREFIX}{self._own_id}", upgrade.liveness_value(self._own_id)
        while True:
            record = await self.store.engine.campaign(name, value, DUTY_TTL_S, take_over=True)
            try:
                await record.lost()
            finally:
                await record.resign()

    async def _try_upgrade(self) -> Progress | None:
        """Upgrade the store if that is allowed now. Otherwise, return why it is not upgraded."""
        caller = str(self.seal_file.contents.identity)
        try:
            if self.store.view.format < NEWEST_FORMAT and (why := await self._look_at_peers()):
                return why
            await upgrade_store(self.store, caller, self.clock.now_s())
        except StorageFull as full:
            obstacle = StorageFull(f"the store cannot be upgraded, because {full.message}")
            return Progress(State.STARTING, obstacle.message, obstacle)
        except Unavailable:
            self._older_since_s, self._older_seen_s = {}, self.clock.monotonic_s()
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
        holders, now_s = await self.store.engine.holders(), self.clock.monotonic_s()
        live, outdated = upgrade.live_managers(holders), upgrade.outdated_managers(holders)
        # This manager's own record may still be the one from before its upgrade.
        running, older = len(live | {self._own_id}), outdated - {self._own_id}
        self._older_since_s = {each: self._older_since_s.get(each, now_s) for each in older}
        if older or 2 * running <= voters:
            self._older_seen_s = now_s
        elif running >= voters or now_s - self._older_seen_s >= PROVEN_GONE_S:
            return None
        await self._release_nodes()
        is_served = any(now_s - since >= PROVEN_ALIVE_S for since in self._older_since_s.values())
        if not is_served or self._own_id not in live - outdated:
            return Progress(State.STARTING, "checking which release the other managers run")
        return Progress(State.WAITING, self._describe_wait(older, running, voters))

    def _describe_wait(self, older: frozenset[ManagerId], running: int, voters: int) -> str:
        names = sorted(stored.record.name for stored in self.store.view.managers.intact(older))
        waiting = f"waiting for the upgrade of {', '.join(names) or 'the other managers'}"
        if 2 * (running - 1) > voters:
            return f"{waiting}; the next manager may be upgraded"
        return (
            f"{waiting}; only {running} of {voters} managers run, so the cluster will stop "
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
            if status.manager_id == self._own_id and status.state is NodeState.READY:
                await mark_down(self.store, status, self.clock)
