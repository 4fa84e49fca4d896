"""Tracks the keys that encrypt the store's records, and rotates them while the cluster runs.

These keys are in the *keyring*. All managers share one keyring, which is stored in the engine,
encrypted (*wrapped*) with the root key. Each encryption key has a number, its *epoch*. New records
are sealed with the newest key, and each record states the epoch of its key.

Old ciphertexts survive in the engine's logs and on disks, and stay readable for as long as their
key exists. So `strongroom key rotate` replaces the key, in three steps:

1. A keyring with a new epoch is stored.
2. `reseal` re-encrypts every older record, in batches that can be interrupted and resumed.
3. When nothing uses an old epoch any more, `drop_epoch` destroys the key of that epoch.

A manager that has not seen step 1 yet still seals records with the old key. Step 3 would make those
records unreadable. To prevent that, each of the batcher's transactions checks that it used the
latest keyring (`KeyringCell.compare`).

Source: docs/design/keys.md, ADR 0004, ADR 0021.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Final

from strongroom.cluster.engine import interface
from strongroom.cluster.host.system import Entropy
from strongroom.cluster.protocol import errors
from strongroom.cluster.protocol.errors import Locked, StoreRolledBack, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.envelope import peek, seal_record
from strongroom.cluster.seal.keyring import Keyring, unwrap_with_either
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.codec import encode
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.tables import SealedValue, Stored
from strongroom.cluster.store.view import View

if TYPE_CHECKING:
    from strongroom.cluster.store.sealed_store import SealedStore

KEYRING_KEY: Final = b"strongroom/keyring"
"""The engine key under which the encrypted keyring is stored.

This name is in plain text, because computing any other engine key requires the keyring. The other
engine keys start with an HMAC, so they cannot collide with this name.
"""
BATCH: Final = 60
"""The most records that one write re-encrypts.

A record can need two of a transaction's conditions. And a conflict cannot use up the attempts of
`SealedStore.update`, because it means that one more record has the new key, and leaves the write.
"""
BATCH_BYTES: Final = 256 * 1024
"""The most bytes that one write re-encrypts, unless it has only one record."""


class KeyringCell:
    """Holds the current keyring, so that all parts of the store switch keyrings together.

    `ingest` updates the cell when the stored keyring changes. The cell also has the root key, in
    order to decrypt the new keyring. During a root key rotation, it has both root keys.
    """

    def __init__(
        self,
        keyring: Keyring,
        root_key: SecretBytes | None,
        next_root_key: SecretBytes | None = None,
    ) -> None:
        self.keyring = keyring
        """The current keyring."""
        self._root_key = root_key
        self._next_root_key = next_root_key
        self.revision = 0
        """The revision at which the current keyring was stored; 0 if it is not from the store."""
        self._changed = asyncio.Event()

    @property
    def root_key(self) -> SecretBytes:
        """The root key that decrypts the current keyring. Raises Locked if the key is missing."""
        if self._root_key is None:
            raise Locked
        return self._root_key

    def expect_root_key(self, root_key: SecretBytes) -> None:
        """Also accept keyrings that are encrypted with the new `root_key`.

        When the first such keyring arrives, the old root key is discarded.
        """
        self._next_root_key = root_key

    @property
    def stored(self) -> bool:
        """Whether the current keyring was read from the store."""
        return self.revision != 0

    @property
    def compare(self) -> interface.Compare:
        """A transaction condition that fails if the stored keyring has been replaced."""
        if self.revision == 0:
            return interface.Absent(KEYRING_KEY)
        return interface.Unchanged(KEYRING_KEY, self.revision)

    def take(self, entry: interface.Entry) -> None:
        """Decrypt the keyring in `entry`, and make it the current keyring.

        Raises OpenFailed if decryption fails, and StoreRolledBack if that keyring is older than the
        current keyring.

        A cell without a root key cannot decrypt. It assumes that the first entry contains the
        keyring that it already has. For any later change, it raises Locked.
        """
        if entry.mod_revision == self.revision:
            return
        if self._root_key is not None:
            root_key, keyring = unwrap_with_either(self._root_key, self._next_root_key, entry.value)
            if keyring.current < self.keyring.current:
                raise StoreRolledBack("the stored keyring is older than the one in use")
            if root_key is self._next_root_key:
                self._root_key, self._next_root_key = root_key, None
            self.keyring = keyring
        elif self.revision != 0:
            raise Locked("the keyring was replaced; unlock this manager again")
        self.revision = entry.mod_revision
        # Wakes those who wait now. Later ones wait for the next change, on a new event.
        self._changed.set()
        self._changed = asyncio.Event()

    async def wait_changed(self, compare: interface.Compare, timeout_s: float) -> None:
        """Wait until the keyring has been replaced. Raises Unavailable on timeout.

        `compare` is the value that `self.compare` had for the old keyring.
        """
        try:
            async with asyncio.timeout(timeout_s):
                while self.compare == compare:
                    await self._changed.wait()
        except TimeoutError:
            raise Unavailable("this manager has not received the new keyring yet; retry") from None


async def load_wrapped_keyring(engine: interface.Engine) -> bytes | None:
    """Return the store's encrypted keyring, or None if the store is not initialised."""
    entry = await engine.read(KEYRING_KEY)
    return None if entry is None else entry.value


async def bootstrap_store(
    engine: interface.Engine,
    keyring: Keyring,
    wrapped_keyring: bytes,
    records: Sequence[Record],
    entropy: Entropy,
) -> int:
    """Initialise a store by writing the encrypted keyring and `records` in one transaction.

    Returns the transaction's revision. Raises AlreadyExists if the store already has a keyring, and
    OutcomeUnknown if the commit cannot be confirmed.
    """
    operations: list[interface.Operation] = [interface.Put(KEYRING_KEY, wrapped_keyring)]
    operations += [_seal_first_state(keyring, record, entropy) for record in records]
    compares = [interface.Absent(operation.key) for operation in operations]
    request_id = entropy.token(interface.REQUEST_ID_SIZE)
    outcome = await engine.transact(request_id, compares, operations)
    if isinstance(outcome, interface.OutcomeUnknown):
        resolved = await engine.cancel(request_id)
        outcome = resolved if isinstance(resolved, interface.Committed) else outcome
    match outcome:
        case interface.Committed(revision):
            return revision
        case interface.CompareFailed():
            raise errors.AlreadyExists(
                "this store is already initialised; choose another data directory"
            )
        case interface.OutcomeUnknown():
            raise errors.OutcomeUnknown


def _seal_first_state(keyring: Keyring, record: Record, entropy: Entropy) -> interface.Put:
    key = keyring.engine_key(record.kind.value, record.id)
    sealed = seal_record(
        keyring,
        kind=record.kind.value,
        engine_key=key,
        generation=1,
        plaintext=encode(record),
        entropy=entropy,
    )
    return interface.Put(key, sealed)


async def reseal(store: SealedStore, batch: int = BATCH) -> AsyncIterator[int]:
    """Re-encrypt with the newest key all records that still use an older key.

    Yields the number of records done so far after each batch. The work can be stopped and restarted
    at any time, on any manager, while other writes continue.
    """
    done = 0
    while count_older(store):  # once more if another epoch began meanwhile
        older = _find_older_records(store)
        while ids := list(islice(older, batch)):
            done += len(ids)
            while ids:
                await store.update(partial(_decide_resealing, store, ids))
                ids = [kind_and_id for kind_and_id in ids if _get_if_older(store, *kind_and_id)]
            yield done


def count_older(store: SealedStore, epoch: int | None = None) -> int:
    """Return how many records and secret values use a key epoch other than `epoch`.

    `epoch` defaults to the current key epoch.
    """
    wanted = epoch or store.keyring.current
    return sum(used != wanted for used in _list_epochs(store.view))


async def epochs_in_use(store: SealedStore) -> frozenset[int]:
    """Return the current key epoch and every key epoch that still encrypts stored data.

    Stored data includes records, secret values and audit records.
    """
    view = store.view
    epochs = {store.keyring.current, *record_epochs(view)}
    for stream in view.audit_streams:
        async for entry in interface.list_entries(
            store.engine, store.keyring.stream_prefix(stream)
        ):
            epochs.add(peek(entry.value).epoch)
    return frozenset(epochs)


def record_epochs(view: View) -> frozenset[int]:
    """Return the key epochs that encrypt records or secret values, ignoring audit records."""
    return frozenset(_list_epochs(view))


def _list_epochs(view: View) -> Iterator[int]:
    for kind in Kind:
        view.check(kind)
        if kind is not Kind.SECRET_VALUE:
            yield from (stored.epoch for stored in view.table(kind).values())
    yield from (row.epoch for row in view.secret_values.rows.values())


async def drop_epoch(store: SealedStore, epoch: int, audit: tuple[AuditEntry, ...] = ()) -> int:
    """Remove the encryption key of `epoch` from the keyring, and return the write's revision.

    Raises Conflict if stored data still uses that key. This check has no race: a new write succeeds
    only if it uses the newest key.
    """
    await store.barrier()
    if epoch in await epochs_in_use(store):
        raise errors.Conflict(
            f"key epoch {epoch} is still in use; run `strongroom key rotate` until it finishes"
        )
    return await store.replace_keyring(store.keyring.without_epoch(epoch), audit)


def _find_older_records(store: SealedStore) -> Iterator[tuple[Kind, str]]:
    """Yield the kind and id of each record that is encrypted with an old key epoch.

    It is safe to change the view during the iteration.
    """
    current = store.keyring.current
    for kind in Kind:
        if kind is not Kind.SECRET_VALUE:
            for stored in store.view.table(kind).values():
                if stored.epoch != current:
                    yield kind, stored.record.id
    for key in tuple(store.view.secret_values.rows):
        row = store.view.secret_values.rows.get(key)
        if row is not None and row.epoch != current:
            yield Kind.SECRET_VALUE, store.open_row(key, row).id


def _decide_resealing(
    store: SealedStore, ids: Sequence[tuple[Kind, str]], view: View
) -> Write | None:
    """Return a write that re-encrypts the records `ids` with the current key epoch.

    It omits those that were removed or already use that epoch, and those beyond `BATCH_BYTES`.
    Returns None if no record is left.
    """
    steps: list[Replace] = []
    size = 0
    for kind, record_id in ids:
        if (stored := _get_if_older(store, kind, record_id)) is None:
            continue
        record = stored.record
        if isinstance(record, SealedValue):
            key = store.keyring.engine_key(kind.value, record_id)
            record = store.open_row(key, view.secret_values.rows[key])
        size += len(encode(record))
        if steps and size > BATCH_BYTES:
            break
        steps.append(Replace(stored, record))
    return Write(steps=tuple(steps)) if steps else None


def _get_if_older(
    store: SealedStore, kind: Kind, record_id: str
) -> Stored[Record] | Stored[SealedValue] | None:
    """Return a record if it still exists, and is encrypted with an old key epoch."""
    stored: Stored[Record] | Stored[SealedValue] | None
    if kind is Kind.SECRET_VALUE:
        stored = store.view.secret_values.get(record_id)
    else:
        stored = store.view.table(kind).get(record_id)
    return stored if stored is not None and stored.epoch != store.keyring.current else None
