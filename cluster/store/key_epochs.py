"""Which keys seal the records, and how they are replaced while the cluster runs.

The keys are in the *keyring*. It is stored in the engine too, encrypted with the root key
(*wrapped*), so that all managers have the same. Each key for records has a number, its *epoch*. New
records are sealed with the newest, and each record names the epoch that opens it.

Old ciphertexts survive in the engine's logs and on disks, and stay readable for as long as their
key exists. So `strongroom key rotate` replaces the key, in three steps:

1. It stores a keyring with a new epoch.
2. `reseal` writes every older record again with the same content, in batches that can be
   interrupted and resumed.
3. When nothing uses an old epoch any more, `drop_epoch` destroys its key.

A manager that has not seen step 1 yet could seal a record with the old key, which step 3 would make
unreadable. So every transaction of the batcher requires that the stored keyring is still the one
that it used (`KeyringCell.compare`).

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
"""The engine key of the wrapped keyring. It is the only one in clear, because the others are
computed with the keyring. They start with an HMAC, so they cannot collide with it."""
BATCH: Final = 40


class KeyringCell:
    """The current keyring, in one place for all parts of the store; `ingest` updates it.

    During a rotation of the root key, the cell is given the new one before a keyring arrives that
    needs it.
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
        """The root key that opens the current keyring. Raises Locked without one."""
        if self._root_key is None:
            raise Locked
        return self._root_key

    def expect_root_key(self, root_key: SecretBytes) -> None:
        """Accept keyrings under this new root key too; the first of them retires the old key."""
        self._next_root_key = root_key

    @property
    def stored(self) -> bool:
        """Whether the current keyring was read from the store."""
        return self.revision != 0

    @property
    def compare(self) -> interface.Compare:
        """The compare that fails once another keyring is stored."""
        if self.revision == 0:
            return interface.Absent(KEYRING_KEY)
        return interface.Unchanged(KEYRING_KEY, self.revision)

    def take(self, entry: interface.Entry) -> None:
        """Decrypt a stored keyring, and make it the current one.

        Raises OpenFailed, StoreRolledBack if it is older than the current one, and Locked without a
        root key. A cell without a root key assumes that the first stored keyring is the one that it
        was given.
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
        """Wait until the keyring differs from that of `compare`. Raises Unavailable on timeout."""
        try:
            async with asyncio.timeout(timeout_s):
                while self.compare == compare:
                    await self._changed.wait()
        except TimeoutError:
            raise Unavailable("this manager has not received the new keyring yet; retry") from None


async def load_wrapped_keyring(engine: interface.Engine) -> bytes | None:
    """Return the store's wrapped keyring, or None if the store is not initialised."""
    entry = await engine.read(KEYRING_KEY)
    return None if entry is None else entry.value


async def bootstrap_store(
    engine: interface.Engine,
    keyring: Keyring,
    wrapped_keyring: bytes,
    records: Sequence[Record],
    entropy: Entropy,
) -> int:
    """Begin a store: write the wrapped keyring and the first records in one transaction.

    Returns its revision. Raises AlreadyExists if the store has a keyring already, and
    OutcomeUnknown if the transaction is not known to be committed.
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


async def reseal(store: "SealedStore", batch: int = BATCH) -> AsyncIterator[int]:
    """Seal every record of an older epoch again; after each batch, yield how many are done.

    Can be stopped and restarted at any time, on any manager, while other writes continue.
    """
    done = 0
    while count_older(store):  # once more if another epoch began meanwhile
        older = _find_older_records(store)
        while ids := list(islice(older, batch)):
            await asyncio.gather(
                *(
                    store.update(partial(_decide_resealing, store, *kind_and_id))
                    for kind_and_id in ids
                )
            )
            done += len(ids)
            yield done


def count_older(store: "SealedStore", epoch: int | None = None) -> int:
    """Return how many records and values are not sealed under `epoch` (default: the current)."""
    wanted = epoch or store.keyring.current
    return sum(used != wanted for used in _list_epochs(store.view))


async def epochs_in_use(store: "SealedStore") -> frozenset[int]:
    """Return the current epoch and those that any record, value or audit record uses."""
    view = store.view
    epochs = {store.keyring.current, *record_epochs(view)}
    for stream in view.audit_streams:
        async for entry in interface.list_entries(
            store.engine, store.keyring.stream_prefix(stream)
        ):
            epochs.add(peek(entry.value).epoch)
    return frozenset(epochs)


def record_epochs(view: View) -> frozenset[int]:
    """Return the epochs that any record or value uses, without those of audit records."""
    return frozenset(_list_epochs(view))


def _list_epochs(view: View) -> Iterator[int]:
    for kind in Kind:
        view.check(kind)
        if kind is not Kind.SECRET_VALUE:
            yield from (stored.epoch for stored in view.table(kind).values())
    yield from (row.epoch for row in view.secret_values.rows.values())


async def drop_epoch(store: "SealedStore", epoch: int, audit: tuple[AuditEntry, ...] = ()) -> int:
    """Destroy the key of an epoch and return the revision. Raises Conflict while it is in use.

    No manager can seal with it meanwhile: every transaction compares the keyring, whose current
    epoch is later.
    """
    await store.barrier()
    if epoch in await epochs_in_use(store):
        raise errors.Conflict(
            f"key epoch {epoch} is still in use; run `strongroom key rotate` until it finishes"
        )
    return await store.replace_keyring(store.keyring.without_epoch(epoch), audit)


def _find_older_records(store: "SealedStore") -> Iterator[tuple[Kind, str]]:
    """Yield the records of older epochs. The view may change between two of them."""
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


def _decide_resealing(store: "SealedStore", kind: Kind, record_id: str, view: View) -> Write | None:
    """Return the write that stores a record again; None if it is gone or has the current epoch."""
    stored: Stored[Record] | Stored[SealedValue] | None
    if kind is Kind.SECRET_VALUE:
        stored = view.secret_values.get(record_id)
    else:
        stored = view.table(kind).get(record_id)
    if stored is None or stored.epoch == store.keyring.current:
        return None
    record = stored.record
    if isinstance(record, SealedValue):
        key = store.keyring.engine_key(kind.value, record_id)
        record = store.open_row(key, view.secret_values.rows[key])
    return Write(steps=(Replace(stored, record),))
