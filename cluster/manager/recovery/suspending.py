"""Suspends the rights in a copy of the store that does not serve yet: a restore's or a recovery's.

Nobody else reads or writes the copy, and after a crash it is deleted, so the steps need not share a
transaction. `control.rules.rights.waiting_rights` decides them.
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
    """Commit steps in as many transactions as they need."""
    remaining = iter(steps)
    while batch := tuple(islice(remaining, BATCH)):
        await store.commit(Write(batch))


async def suspend_and_list_rights(
    store: SealedStore, now_s: float, unlock_key: UnlockKeyEntry | None
) -> list[Right]:
    """Suspend all rights except `unlock_key`, and return them with the commands to admit them."""
    await commit_in_batches(store, waiting_rights.suspend_rights(store.view, now_s, unlock_key))
    return waiting_rights.list_all(store.view)
