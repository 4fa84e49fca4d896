"""The audit duty: keeps the audit log from filling the store.

When the log has grown too large, the duty *trims* it: old entries move from the store to an export
file (`store.audit_trim`).

The duty also destroys old encryption keys once no record uses them. If only audit records still use
such a key, the log is trimmed first, unless the key was replaced because somebody's unlock key or
recovery key was removed. The duty runs on the same manager as the placement duty. Source: ADR 0011.
"""

import asyncio
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog

from strongroom.cluster.control.policy import Action, Principal, Resource, authorize
from strongroom.cluster.control.rules.identity.root_key import is_root_key_owed
from strongroom.cluster.engine.interface import Compare
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import errors
from strongroom.cluster.store.audit_trim import AuditTrim, Growth
from strongroom.cluster.store.key_epochs import drop_epoch, record_epochs
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.view import AUDIT

log = structlog.get_logger(__name__)

POLL_S: Final = 30.0


@dataclass(frozen=True, slots=True)
class TrimLimits:
    """The size limits at which the audit log is trimmed."""

    records: int = 100_000
    """The number of audit records at which the audit log is trimmed.

    The limit bounds the startup time, because a starting manager verifies every audit record.
    """
    share: float = 0.25
    """The fraction of the storage engine's quota that the audit log may fill before a trim."""


class AuditDuty:
    """The background job that trims the audit log and destroys unused encryption keys.

    Create a new instance each time this manager is elected to run the duties.
    """

    def __init__(
        self,
        trim: AuditTrim,
        clock: Clock,
        principal: Principal,
        guards: tuple[Compare, ...],
        limits: TrimLimits | None = None,
    ) -> None:
        """Set up the audit duty, with `principal` as this manager's identity in audit entries.

        `guards` are transaction conditions that make writes fail once another manager has taken
        over the duty.
        """
        self._trim = trim
        self._store = trim.store
        self._clock = clock
        self._principal = principal
        self._guards = guards
        self._limits = limits or TrimLimits()
        self._broken = False
        self._soon = asyncio.Event()

    def look_soon(self) -> None:
        """Wake the audit duty now, instead of letting it sleep for the rest of `POLL_S`."""
        self._soon.set()

    async def run(self) -> None:
        """Check the audit log periodically, until cancelled.

        Raises Conflict if this manager is no longer elected to run the duty.
        """
        while True:
            # Pause first: a new holder has more urgent duties.
            with suppress(TimeoutError):
                await asyncio.wait_for(self._soon.wait(), POLL_S)
            self._soon.clear()
            await self._try_look()

    async def look(self) -> None:
        """Trim the audit log if necessary, and destroy encryption keys that no record uses."""
        await self._trim.clean(self._guards)
        growth = await self._trim.measure()
        if await self._is_due(growth):
            await self._trim.trim(self._guards, partial(self._make_audit_entry, Action.AUDIT_TRIM))
            growth = await self._trim.measure()
        await self._drop_epochs(growth)

    async def _try_look(self) -> None:
        if self._broken or self._store.view.faults:
            return
        try:
            await self.look()
        except errors.IntegrityError as error:
            # The fault makes this manager report itself not ready. Nothing is trimmed until an
            # operator has looked, so that the evidence stays.
            self._broken = True
            log.warning("audit.not_trimmed", code=error.code, reason=error.message)
            if not self._store.view.faults:
                self._store.view.report_fault(AUDIT, error.message)
        except errors.ClusterError as error:
            if isinstance(error, errors.Conflict) and not isinstance(
                error, errors.StaleVersion | errors.AlreadyExists
            ):
                raise
            log.warning("audit.look_again", code=error.code, reason=error.message)

    async def _is_due(self, growth: Growth) -> bool:
        quota_bytes = (await self._store.engine.status()).quota_bytes
        return (
            growth.audit_record_count >= self._limits.records
            or growth.size_bytes >= quota_bytes * self._limits.share
            or self._delays_destruction(growth)
        )

    def _delays_destruction(self, growth: Growth) -> bool:
        """Return whether only the audit log still uses a key that an operator wants destroyed."""
        epochs = self._find_resealed_epochs() & growth.epochs
        epochs -= self._store.audit_only_epochs
        return bool(epochs) and not is_root_key_owed(self._store.cluster)

    def _find_resealed_epochs(self) -> frozenset[int]:
        """Return the epochs (numbers) of old encryption keys that only the audit log may still use.

        All other records have been re-encrypted ("resealed") with a newer key.
        """
        old = self._store.old_key_epochs
        return old - record_epochs(self._store.view) if old else old

    async def _drop_epochs(self, growth: Growth) -> None:
        for epoch in sorted(self._find_resealed_epochs() - growth.epochs):
            entry = self._make_audit_entry(Action.KEY_DROP, str(epoch))
            try:
                await drop_epoch(self._store, epoch, (entry,))
            except errors.Conflict as conflict:
                log.info("keys.epoch_kept", epoch=epoch, reason=conflict.message)
            else:
                log.info("keys.epoch_dropped", epoch=epoch)

    def _make_audit_entry(self, action: Action, detail: str) -> AuditEntry:
        resource = Resource(action.value.partition(".")[0])
        return authorize(self._principal, action, resource, self._clock.now(), detail)
