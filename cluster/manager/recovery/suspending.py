"""Suspends access rights, such as team memberships, during a restore or quorum recovery.

The recovered data may be outdated, and contain rights that were revoked later. A *suspended* right
has no effect until an admin confirms it. `control.rules.rights.waiting_rights` plans the changes,
and this module commits them.

The changes need not be atomic. Nothing else uses the new store yet, and a crash discards the whole
store.
"""

from collections.abc import Iterable
from itertools import islice
from typing import Final

from strongroom.cluster.control.rules.rights import waiting_rights
from strongroom.cluster.protocol.api.rights import Right
from strongroom.cluster.store.records.cluster import UnlockKeyEntry
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Step, Write

BATCH: Final = 40


async def commit_in_batches(store: SealedStore, steps: Iterable[Step]) -> None:
    """Commit the record changes `steps` to `store`, with at most `BATCH` per transaction."""
    remaining = iter(steps)
    while batch := tuple(islice(remaining, BATCH)):
        await store.commit(Write(batch))


async def suspend_and_list_rights(
    store: SealedStore, now_s: float, unlock_key: UnlockKeyEntry | None
) -> list[Right]:
    """Suspend the access rights in `store`, including all unlock keys except `unlock_key`.

    Returns the suspended rights, each with the command that reinstates it.
    """
    await commit_in_batches(store, waiting_rights.suspend_rights(store.view, now_s, unlock_key))
    return waiting_rights.list_all(store.view)
