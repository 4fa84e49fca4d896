"""Batches refused requests for the audit log, so that a flood of them cannot fill the store.

Refusals are collected for a time window (`WINDOW`). Refusals with the same client, action and
resource type are merged into one entry, with a count and a list of the existing objects. There are
limits on the entries in memory and on the entries written per minute. Refusals beyond these limits
are counted in one summary entry per window. The lists have limits of their own. Source: ADR 0011.
"""

import asyncio
import contextlib
from collections.abc import Iterable
from datetime import timedelta
from itertools import islice

import msgspec
import structlog

from strongroom.cluster.control.policy import Action
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.audit_changes import ANY_NAME
from strongroom.cluster.protocol.identity import Caller
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import (
    Write,
)

log = structlog.get_logger(__name__)

WINDOW = timedelta(seconds=10)
TABLE_SIZE = 256
"""The maximum number of distinct refusals in the buffer. Further refusals are only counted."""
ENTRIES_PER_MINUTE = 60
OBJECTS_PER_ENTRY = 200
OBJECTS_PER_MINUTE = 1_000
"""The limit for the lists of all entries. Beyond it, each entry still lists its first object."""
NAMES_PER_ENTRY = 10
"""How many names a merged entry keeps that may be made up, such as the ids of removed tokens."""
LAST_FLUSH_S = 2.0
"""The timeout for writing buffered refusals to the audit log when a manager shuts down."""
SUMMARY_CALLER = "many"
SUMMARY_ACTION = "refusals.summary"
_Key = tuple[str, str, str, str]


def _get_mentioned(entry: AuditEntry) -> tuple[str, ...]:
    return entry.subjects.mentioned if entry.subjects else ()


def _cut_objects(objects: Iterable[str], limit: int) -> tuple[str, ...]:
    """Return the first `limit` distinct objects, and a wildcard for each kind that lost some.

    A search for any object of that kind finds the wildcard. So a caller cannot hide an attempt
    behind many others.
    """
    distinct = list(dict.fromkeys(objects))
    wildcards = (f"{name.partition('/')[0]}/{ANY_NAME}" for name in distinct[limit:])
    return tuple(dict.fromkeys((*distinct[:limit], *wildcards)))


class Refusals:
    """Buffers refused requests in memory, and periodically writes them to the audit log."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._table: dict[_Key, AuditEntry] = {}
        self._overflow = 0
        self._minute_started_s = clock.monotonic_s()
        self._written_this_minute = 0
        self._listed_this_minute = 0

    def note(self, entry: AuditEntry, case: str = "") -> None:
        """Buffer a refused request's audit entry. At most `TABLE_SIZE` entries are buffered.

        Refusals that differ in `case` get separate entries, so that one cannot hide the other. It
        must not be a text that the caller can make up, or else the caller could flood the log.
        """
        kind, _, name = entry.resource.partition("/")
        if entry.action == Action.OPERATOR_LOGIN.value:
            case = name or case  # people share addresses, and this names a proven person
        key = (entry.caller, entry.action, kind, case)
        counted = self._table.get(key)
        if counted is not None:
            # The first address would blame one machine for the requests of another.
            address = counted.address if counted.address == entry.address else ""
            count = counted.count + entry.count
            objects = _cut_objects((*counted.objects, *entry.objects), OBJECTS_PER_ENTRY)
            named = dict.fromkeys((*_get_mentioned(counted), *_get_mentioned(entry)))
            merged = counted.with_subjects(
                existing=objects, mentioned=islice(named, NAMES_PER_ENTRY)
            )
            self._table[key] = msgspec.structs.replace(merged, count=count, address=address)
        elif len(self._table) < TABLE_SIZE:
            self._table[key] = entry
        else:
            self._overflow += entry.count

    def note_certificate(self, caller: Caller, address: str, request: str, reason: str) -> None:
        """Buffer the refusal of a certificate, such as that of a removed operator or node.

        TLS has verified `caller`, so only identities that the cluster has issued can add entries.
        """
        identity = caller.identity
        entry = AuditEntry(
            at=self._clock.now_s(),
            caller=str(identity),
            action=f"{identity.kind.value}.authenticate",
            resource=f"{identity.kind.value}/{identity.subject}",
            allowed=False,
            detail=request,
            address=address,
            reason=reason,
        )
        self.note(entry)

    def take(self) -> tuple[AuditEntry, ...]:
        """Remove the collected refusals from memory, and return them as audit entries.

        Entries beyond the per-minute limit are replaced by one summary entry.
        """
        entries = list(self._table.values())
        over, self._overflow = self._overflow, 0
        self._table.clear()
        allowance = self._allowance()
        over += sum(entry.count for entry in entries[allowance:])
        entries = [self._limit_objects(entry) for entry in entries[:allowance]]
        self._written_this_minute += len(entries)
        if over:
            entries.append(self._summary(over))
        return tuple(entries)

    def waiting(self) -> int:
        """Return how many refused requests have not been written to the audit log yet."""
        return self._overflow + sum(entry.count for entry in self._table.values())

    async def flush(self, store: SealedStore) -> None:
        """Write the buffered refusals to the audit log.

        If the store is unavailable, the refusals stay in the buffer.
        """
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
        """Call `flush` at intervals of `WINDOW`, and a final time when cancelled."""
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

    def _limit_objects(self, entry: AuditEntry) -> AuditEntry:
        room = min(OBJECTS_PER_ENTRY, OBJECTS_PER_MINUTE - self._listed_this_minute)
        objects = _cut_objects(entry.objects, max(room, 1))
        self._listed_this_minute += len(objects)
        return entry.with_subjects(existing=objects)

    def _allowance(self) -> int:
        now_s = self._clock.monotonic_s()
        if now_s - self._minute_started_s >= timedelta(minutes=1).total_seconds():
            self._minute_started_s = now_s
            self._written_this_minute = self._listed_this_minute = 0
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
