"""Finds in the audit who added the operators whose records do not say so.

Releases before 0.3.0 did not record it. The audit may be long or trimmed, so the search is limited
in time and may find only some.
"""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from strongroom.cluster.control.policy import Action
from strongroom.cluster.protocol.errors import ClusterError
from strongroom.cluster.seal.keyring import FORMAT_3
from strongroom.cluster.store.audit_index import MAX_RUN, AuditIndex
from strongroom.cluster.store.records.members import OperatorRecord
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import View

TIMEOUT_S: Final = 10.0
"""Well below the time for which the command waits."""
SAME_REQUEST_S: Final = 5.0
"""A name can be used several times: its entry is the one from the time of the record."""
OPERATORS_PER_WRITE: Final = 40


async def recover_creators(store: SealedStore) -> dict[str, str]:
    """Return the callers that added such operators, by name; from format 3 on, also store them."""
    records = (stored.record for stored in store.view.operators.intact())
    unknown = {one.id: one for one in records if one.person is None and not one.created_by}
    creators: dict[str, str] = {}

    def decide(view: View) -> Write | None:
        steps = [
            Replace(stored, msgspec.structs.replace(stored.record, created_by=creators[name]))
            for stored in view.operators.intact(frozenset(creators))
            if not stored.record.created_by
            and stored.record.created_at == unknown[name := stored.record.id].created_at
        ]
        return Write(tuple(steps[:OPERATORS_PER_WRITE])) if steps else None

    with suppress(TimeoutError, ClusterError):
        async with asyncio.timeout(TIMEOUT_S):
            await _search_audit(store, unknown, creators)
    with suppress(ClusterError):
        while store.view.format >= FORMAT_3 and decide(store.view) is not None:
            await store.update(decide)
    return creators


async def _search_audit(
    store: SealedStore, unknown: dict[str, OperatorRecord], creators: dict[str, str]
) -> None:
    """Add to `creators`, which retains what was found if the search is cancelled."""
    index, position = AuditIndex(store), 0
    await index.refresh()
    while places := index.oldest_first(position, MAX_RUN):
        position = places[-1].position
        for entry in (one for placed in await index.read(places) for one in placed.link.entries):
            if entry.action != Action.OPERATOR_ADD.value or not entry.allowed:
                continue
            operator = unknown.get(entry.resource.removeprefix("operator/"))
            if operator is not None and abs(entry.at - operator.created_at) < SAME_REQUEST_S:
                creators[operator.id] = entry.caller
