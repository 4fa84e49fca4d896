"""Records in the audit log which key unlocked this manager.

The log is in the store, which a manager can write only with a majority. That majority may need this
very manager, or others that the operator unlocks next. So an unlock never waits for its entry: the
manager remembers the unlock, and writes the entry in the background once it serves.
"""

import asyncio
from dataclasses import dataclass
from typing import Final

import structlog
from msgspec.structs import replace

from strongroom.cluster.control.operations.keys import key_names
from strongroom.cluster.control.policy import LOCAL_ROOT_NAME
from strongroom.cluster.host.system import Clock
from strongroom.cluster.manager.keys.unlocking import RETRY_S, KeySource
from strongroom.cluster.protocol.audit_changes import UNLOCK_KEY
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.protocol.identity import SpiffeId
from strongroom.cluster.store.records.audit import AuditChange, AuditEntry
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Write
from strongroom.cluster.store.view import View

log = structlog.get_logger(__name__)

ACTION: Final = "manager.unlock"


@dataclass(frozen=True, slots=True)
class Unlock:
    """An unlock that the audit log does not have yet."""

    key_id: str
    source: KeySource
    boottime_s: float
    """When it happened. The manager trusts its wall clock only after comparing it with others."""

    async def record(
        self, store: SealedStore, manager: SpiffeId, clock: Clock, serving: asyncio.Event
    ) -> None:
        """Wait until the manager is `serving`, then try until the store accepts the entry.

        After an unknown outcome, an entry written twice is better than a missing one.
        """
        entry = self._build_entry(store.view, manager)
        await serving.wait()
        entry = replace(entry, at=clock.now_s() - (clock.boottime_s() - self.boottime_s))
        while True:
            try:
                await store.commit(Write(audit=(entry,)))
            except ClusterError as error:
                log.warning("unlock.audit_delayed", code=error.code)
                await asyncio.sleep(RETRY_S)
            else:
                return

    def _build_entry(self, view: View, manager: SpiffeId) -> AuditEntry:
        """Return the entry, without its time. A damaged record costs it only the names.

        A manager that was down can be unlocked with a key that was removed meanwhile. Only its own
        record still has that key's name, and only until the manager serves.
        """
        cluster = view.cluster.get_intact(CLUSTER_ID)
        own = view.managers.get_intact(manager.subject)
        current = key_names(cluster.record.unlock_keys) if cluster else {}
        name = {**(own.record.unlock_keys if own else {}), **current}.get(self.key_id)
        key = f"{name}:{self.key_id}" if name else self.key_id
        is_former = bool(current) and self.key_id not in current
        resource = f"manager/{own.record.name if own else manager.subject}"
        return AuditEntry(
            at=0.0,
            caller=LOCAL_ROOT_NAME if self.source is KeySource.OPERATOR else str(manager),
            action=ACTION,
            resource=resource,
            allowed=True,
            detail="the cluster no longer has this key" if is_former else "",
            changes=(
                AuditChange(resource, UNLOCK_KEY, None, key),
                AuditChange(resource, "key-source", None, self.source.value),
            ),
        )
