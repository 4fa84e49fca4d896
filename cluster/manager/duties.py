"""Runs the *duties*: background work that only one manager at a time may do.

The duties are:

- placing tasks on nodes
- rotating secrets, certificate authorities and the root key
- trimming the audit log
- checking that operators' LDAP accounts are still valid
- marking nodes as down after their manager has died

The managers elect one of them to perform the duties. Each write by a duty succeeds only if its
manager is still the elected one. This blocks a manager that was replaced without noticing, for
example while it was paused.

Separately, each running manager holds a liveness key in the storage engine. That key expires soon
after the manager dies.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

import structlog

from strongroom.cluster.control.duties.audit import AuditDuty
from strongroom.cluster.control.duties.authorities import AuthorityDuty
from strongroom.cluster.control.duties.placement import PlacementDuty
from strongroom.cluster.control.duties.reconcile_loop import DutyHolder
from strongroom.cluster.control.duties.rotations import RotationDuty
from strongroom.cluster.control.duties.unchecked_people import end_unchecked_access
from strongroom.cluster.control.operations import upgrade
from strongroom.cluster.control.policy import Principal
from strongroom.cluster.dispatcher.presence import mark_down
from strongroom.cluster.engine import interface
from strongroom.cluster.hook.hooks import Hooks
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.keys.root_key import RootKeyDuty, RootKeyShares
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.ids import ManagerId, NodeId
from strongroom.cluster.store.audit_trim import AuditTrim
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.sealed_store import SealedStore

log = structlog.get_logger(__name__)

Duty = Callable[[DutyHolder], Awaitable[None]]
"""A function that performs one duty until it is cancelled."""


DUTY: Final = "placement"
"""The name of the election that chooses which manager performs the duties.

Despite the name "placement", this one election covers all duties.
"""
DUTY_TTL_S: Final = 5.0
ORPHAN_AFTER_S: Final = 15.0
"""The grace period in which a node whose manager died can connect to another manager.

After this period, the node is marked as down.
"""
POLL_S: Final = 2.0
ABLE_POLL_S: Final = 1.0
RETRY_S: Final = 1.0


@dataclass(slots=True)
class Duties:
    """Enters this manager in the election for the duties, and runs them while it is elected."""

    engine: interface.Engine
    store: SealedStore
    principal: Principal
    clock: Clock
    manager_id: ManagerId
    trim: AuditTrim | None = None
    """Trims the audit log; None if there is no directory to export the old entries to."""
    hooks: Hooks = field(default_factory=Hooks)
    entropy: Entropy = field(default_factory=Entropy)
    root_key_shares: RootKeyShares | None = None
    """The component that passes a new root key to the other managers during its rotation.

    If it is None, the duty that rotates the root key does not run.
    """
    is_able: Callable[[], bool] = lambda: True
    """Returns whether this manager is fit to perform the duties.

    A manager that cannot write to the store is unfit. A manager with damaged records is unfit too,
    but only if an undamaged manager can take over.
    """
    feature_duties: Mapping[str, Duty] = field(default_factory=dict)
    """The duties that optional features add, by name.

    For example, the sign-on feature adds "directory", which rechecks operators' LDAP accounts. If
    that duty is missing, operators from LDAP lose their access, because their accounts cannot be
    checked.
    """
    has_right_clock: Callable[[], bool] = lambda: True
    _alive: frozenset[ManagerId] = frozenset()
    _orphaned_since: dict[NodeId, float] = field(default_factory=dict)

    async def stay_alive(self) -> None:
        """Hold the key in the storage engine that shows that this manager is alive.

        Runs until cancelled. A restarted manager takes over its old key at once. If it waited for
        the key to expire, it would briefly appear to be down.
        """
        name, value = (
            f"{upgrade.ALIVE_PREFIX}{self.manager_id}",
            upgrade.liveness_value(self.manager_id),
        )
        while True:
            try:
                leadership = await self.engine.campaign(name, value, DUTY_TTL_S, take_over=True)
                await leadership.lost()
            except ClusterError as error:
                log.warning("duty.alive_lost", code=error.code)
            await asyncio.sleep(RETRY_S)

    async def run(self) -> None:
        """Loop forever: wait to win the election for the duties, then run them while elected."""
        while True:
            try:
                await self._wait_until(able=True)
                leadership = await self.engine.campaign(DUTY, self.manager_id, DUTY_TTL_S)
                await self._hold(leadership)
            except ClusterError as error:
                log.warning("duty.lost", code=error.code)
            await asyncio.sleep(RETRY_S)

    async def _hold(self, leadership: interface.Leadership) -> None:
        log.info("duty.taken", duty=DUTY, manager_id=self.manager_id)
        try:
            await self._perform(leadership)
        finally:
            # After any error: duties that were won but not performed would be done by no manager.
            with contextlib.suppress(ClusterError):
                await leadership.resign()

    async def _perform(self, leadership: interface.Leadership) -> None:
        """Run all duties until `leadership` is lost or this manager becomes unfit to run them.

        If a duty raises an exception, the other duties are cancelled and the exception propagates.
        """
        self._orphaned_since.clear()
        self._alive = await self._fetch_live_managers()
        guard = leadership.guard
        holder = DutyHolder(
            self.store,
            self.clock,
            self.principal,
            lambda write: replace(write, guards=(*write.guards, guard)),
            lambda: self._alive,
        )
        rotation = RotationDuty(holder, self.entropy, self.hooks)
        further: dict[str, Duty] = {"directory": end_unchecked_access, **self.feature_duties}
        tasks = (
            self._start("placement", PlacementDuty(holder).run),
            self._start("authorities", AuthorityDuty(holder).run),
            self._start("rotation", rotation.run),
            *(self._start(name, partial(duty, holder)) for name, duty in further.items()),
            self._start("orphans", lambda: self._watch_orphans(guard)),
            asyncio.create_task(leadership.lost(), name="duty"),
            asyncio.create_task(self._wait_until(able=False), name="able"),
            *self._start_audit_tasks(holder, guard),
        )
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        for task in done:
            task.result()

    def _start_audit_tasks(
        self, holder: DutyHolder, guard: interface.Compare
    ) -> tuple[asyncio.Task[None], ...]:
        if self.trim is None:
            return ()
        duty = AuditDuty(self.trim, self.clock, self.principal, (guard,))
        audit = self._start("audit", duty.run)
        if self.root_key_shares is None:
            return (audit,)
        root_key = RootKeyDuty(holder, self.root_key_shares, duty.look_soon)
        return audit, self._start("root-key", root_key.run)

    def _start(self, name: str, run: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Call `run`, which performs one duty, in a new asyncio task called `name`.

        If the duty hits a damaged record in the store, it is paused and retried later. The other
        duties continue.
        """
        return asyncio.create_task(self.store.view.suspensions.repeat_if_damaged(run), name=name)

    async def _wait_until(self, *, able: bool) -> None:
        """Wait until this manager is fit for the duties (`able=True`) or unfit (`able=False`).

        It is fit if `is_able()` is true and its clock is right.
        """
        while (self.is_able() and self.has_right_clock()) is not able:  # noqa: ASYNC110  # changes with time, without an event
            await asyncio.sleep(ABLE_POLL_S)
        if not able:
            reason = "the record cannot be written"
            if self.store.view.suspensions.has_intact_peer:
                reason = "another manager has no damaged record"
            elif not self.has_right_clock():
                reason = "this machine's clock differs from the majority's"
            log.warning("duty.given_up", duty=DUTY, reason=reason)

    async def _watch_orphans(self, guard: interface.Compare) -> None:
        while True:
            await asyncio.sleep(POLL_S)
            with self.store.view.suspensions.skip_if_damaged():
                await self._look_for_orphans(guard)

    async def _look_for_orphans(self, guard: interface.Compare) -> None:
        """Find the nodes whose manager has died (orphans), and mark them as down.

        Each node first gets `ORPHAN_AFTER_S` seconds to connect to another manager. `guard` makes
        the write fail if another manager has taken over the duties.
        """
        self._alive = await self._fetch_live_managers()
        now = self.clock.monotonic_s()
        orphans = {
            NodeId(stored.record.id): stored.record
            for stored in self.store.view.node_statuses.values()
            if stored.record.state is NodeState.READY
            and stored.record.manager_id not in self._alive
        }
        for node_id in self._orphaned_since.keys() - orphans.keys():
            del self._orphaned_since[node_id]
        for node_id, status in orphans.items():
            since = self._orphaned_since.setdefault(node_id, now)
            if now - since >= ORPHAN_AFTER_S:
                await mark_down(self.store, status, self.clock, (guard,), by=self.principal.name)

    async def _fetch_live_managers(self) -> frozenset[ManagerId]:
        """Return the ids of the managers that are running, according to the storage engine.

        This manager is always included, because it might not have registered itself as alive yet.
        """
        return upgrade.live_managers(await self.engine.holders()) | {self.manager_id}
