"""Collects refused requests for the audit log and merges them, so that no caller fills the store.

Equal ones (caller, action, kind of resource) within a window become one entry with a count. The
table has a fixed size, and each minute a fixed number of entries; refusals beyond these limits are
counted in one summary entry per window. Source: ADR 0011.
"""

import asyncio
import contextlib
from collections.abc import Iterable
from datetime import timedelta

import msgspec
import structlog

from strongroom.cluster.control.policy import Action
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import errors
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import (
    Write,
)

log = structlog.get_logger(__name__)

WINDOW = timedelta(seconds=10)
TABLE_SIZE = 256
"""The most distinct refusals that are held in memory; further ones are only counted."""
ENTRIES_PER_MINUTE = 60
LAST_FLUSH_S = 2.0
"""How long a stopping manager tries to commit its last refusals."""
SUMMARY_CALLER = "many"
SUMMARY_ACTION = "refusals.summary"
_Key = tuple[str, str, str, str]


def _get_extra_key(entry: AuditEntry) -> str:
    """Return the extra key that separates refusals with the same caller, action and kind."""
    if entry.action == Action.IMAGE_SIGN.value:
        # The detail begins with one of a few codes. A damaged file must not hide the use of
        # another's key.
        return entry.detail.partition(":")[0]
    if entry.action == Action.OPERATOR_LOGIN.value:
        # People share addresses. The resource names a proven person, and the detail may end with
        # the entry that a directory found; neither is text that a caller can make up.
        return entry.resource.partition("/")[2] or entry.detail.partition(": ")[2]
    return ""


class Refusals:
    """Collects refusals in memory and commits them once per window."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._table: dict[_Key, AuditEntry] = {}
        self._overflow = 0
        self._minute_started_s = clock.monotonic_s()
        self._written_this_minute = 0

    def note(self, entry: AuditEntry) -> None:
        """Count a refusal. Memory is bounded by `TABLE_SIZE`."""
        key = (entry.caller, entry.action, entry.resource.partition("/")[0], _get_extra_key(entry))
        counted = self._table.get(key)
        if counted is not None:
            self._table[key] = msgspec.structs.replace(counted, count=counted.count + entry.count)
        elif len(self._table) < TABLE_SIZE:
            self._table[key] = entry
        else:
            self._overflow += entry.count

    def take(self) -> tuple[AuditEntry, ...]:
        """Return the entries of the current window and begin a new one."""
        entries = list(self._table.values())
        over, self._overflow = self._overflow, 0
        self._table.clear()
        allowance = self._allowance()
        over += sum(entry.count for entry in entries[allowance:])
        entries = entries[:allowance]
        self._written_this_minute += len(entries)
        if over:
            entries.append(self._summary(over))
        return tuple(entries)

    def waiting(self) -> int:
        """Return how many refusals are not committed yet."""
        return self._overflow + sum(entry.count for entry in self._table.values())

    async def flush(self, store: SealedStore) -> None:
        """Commit the collected refusals, or keep them while the store is unavailable."""
        entries = self.take()
        if not entries:
            return
        try:
            await store.commit(Write(steps=(), audit=entries))
        except errors.Unavailable as error:
            log.warning("refusals.delayed", entries=len(entries), code=error.code)
            self._note_again(entries)
        except asyncio.CancelledError:
            # The outcome is unknown: an entry written twice is better than a missing one.
            self._note_again(entries)
            raise

    async def run(self, store: SealedStore) -> None:
        """Flush once per window until cancelled, then once more."""
        try:
            while True:
                await asyncio.sleep(WINDOW.total_seconds())
                await self.flush(store)
        finally:
            with contextlib.suppress(TimeoutError, errors.ClusterError):
                async with asyncio.timeout(LAST_FLUSH_S):
                    await self.flush(store)

    def _note_again(self, entries: Iterable[AuditEntry]) -> None:
        for entry in entries:
            self.note(entry)

    def _allowance(self) -> int:
        now_s = self._clock.monotonic_s()
        if now_s - self._minute_started_s >= timedelta(minutes=1).total_seconds():
            self._minute_started_s, self._written_this_minute = now_s, 0
        return max(0, ENTRIES_PER_MINUTE - self._written_this_minute)

    def _summary(self, count: int) -> AuditEntry:
        return AuditEntry(
            at=self._clock.now_s(),
            caller=SUMMARY_CALLER,
            action=SUMMARY_ACTION,
            resource="",
            allowed=False,
            detail="refusals over the limit of the audit",
            count=count,
        )
