"""Opens several managers' stores on one real storage engine, and gives raw access to the engine."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from concurrent.futures import Executor, Future
from pathlib import Path

from strongroom.cluster.engine.interface import (
    Cancelled,
    Committed,
    Compare,
    Engine,
    Entry,
    Operation,
    Outcome,
    OutcomeUnknown,
    Put,
)
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.protocol.ids import ManagerId, SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.store_format import NEWEST_FORMAT
from strongroom.cluster.seal.keyring import Keyring, new_keyring
from strongroom.cluster.store.key_epochs import bootstrap_store
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NodeRecord
from strongroom.cluster.store.records.secrets import (
    SecretRecord,
    SecretValueRecord,
    SecretVersion,
    VersionState,
    value_id,
)
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.view import Stored, View
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy


class StoreFixture:
    """An initialised storage engine, and the encrypted stores that managers open on it."""

    def __init__(self, engine: Engine, keyring: Keyring, root_key: SecretBytes, seed: int) -> None:
        self.engine = engine
        self.keyring = keyring
        self.root_key = root_key
        self.entropy = SeededEntropy(seed)
        self.clock = ManualClock()
        self._stores: list[SealedStore] = []

    async def open(
        self,
        name: str = "m1",
        boot: str = "b1",
        *,
        engine: Engine | None = None,
        keyring: Keyring | None = None,
    ) -> SealedStore:
        """Open the store as a manager does."""
        store = await SealedStore.open(
            engine or self.engine,
            keyring or self.keyring,
            root_key=self.root_key,
            manager_id=ManagerId(name),
            boot=boot,
            clock=self.clock,
            entropy=self.entropy,
        )
        self._stores.append(store)
        return store

    async def close(self) -> None:
        """Close every store, then the storage engine."""
        for store in self._stores:
            await store.close()
        await self.engine.close()

    def key(self, kind: Kind, record_id: str) -> bytes:
        """Return the hashed key under which the storage engine keeps a record."""
        return self.keyring.engine_key(kind.value, record_id)

    async def entry(self, key: bytes) -> Entry:
        """Read the storage engine's raw entry under `key`, which must exist."""
        entry = await self.engine.read(key)
        assert entry is not None
        return entry

    async def write_raw(self, *operations: Operation) -> int:
        """Write directly to the storage engine, as an attacker without encryption keys could."""
        outcome = await self.engine.transact(self.entropy.token(16), (), operations)
        assert isinstance(outcome, Committed)
        return outcome.revision

    async def put_raw(self, key: bytes, value: bytes) -> int:
        """Write one value directly to the storage engine, and return the new revision."""
        return await self.write_raw(Put(key, value))


async def initialise_store(
    engine: Engine, seed: int, store_format: int = NEWEST_FORMAT
) -> StoreFixture:
    """Initialise a store in an empty storage engine, and return its `StoreFixture`."""
    entropy = SeededEntropy(seed)
    root_key = SecretBytes(entropy.token(32))
    keyring = new_keyring(entropy, store_format)
    lab = StoreFixture(engine, keyring, root_key, seed + 1)
    await bootstrap_store(
        engine, keyring, keyring.wrap(root_key, entropy), [build_cluster_record()], entropy
    )
    return lab


class _InlineExecutor(Executor):
    def submit(self, work, /, *arguments):
        done = Future()
        try:
            done.set_result(work(*arguments))
        except Exception as error:  # noqa: BLE001  # raised where the result is awaited
            done.set_exception(error)
        return done


def skip_threads_and_disk(lab: StoreFixture) -> StoreFixture:
    """Turn off SQLite's worker threads and fsync, which take half of a higher-level test's time."""
    lab.engine._write_thread = lab.engine._read_thread = _InlineExecutor()
    lab.engine._file._writer.execute("PRAGMA synchronous = OFF")
    return lab


@contextlib.asynccontextmanager
async def open_sqlite_store(
    directory: Path, seed: int, store_format: int = NEWEST_FORMAT
) -> AsyncIterator[StoreFixture]:
    """Yield a `StoreFixture` on a new SQLite file."""
    engine = await SqliteEngine.open(directory / "store.db", ManualClock())
    lab = await initialise_store(engine, seed, store_format)
    try:
        yield lab
    finally:
        await lab.close()


def build_cluster_record() -> ClusterRecord:
    """Return the cluster's own store record, as `strongroom init` writes it."""
    return ClusterRecord(
        id=CLUSTER_ID,
        cluster_id="c1",
        trust_domain="lab.example",
        created_at=1.0,
        incarnation_counter=1,
        incarnation_unique="first",
        unlock_verifier=SecretBytes(b"v"),
    )


def build_store_view(*records: Record) -> View:
    """Return an in-memory view of a store that contains the given records."""
    view = View(str.encode)
    for record in records:
        view.put(Stored(record, 1, 1))
    return view


def build_node_record(node_id: str, **fields: object) -> NodeRecord:
    return NodeRecord(id=node_id, name=str(fields.get("name", node_id)), created_at=0.0)


def build_secret_record(secret_id: str, *numbers: int) -> SecretRecord:
    """Return a secret's store record with these version numbers; the last one is current."""
    states = [VersionState.ACTIVE] * (len(numbers) - 1) + [VersionState.PRIMARY]
    versions = tuple(
        SecretVersion(VersionNumber(number), state, 1, 0.0, "test")
        for number, state in zip(numbers, states, strict=True)
    )
    return SecretRecord(
        id=secret_id,
        name=secret_id,
        versions=versions,
        next_number=numbers[-1] + 1,
        created_at=0.0,
        updated_at=0.0,
    )


def build_value_record(secret_id: str, number: int, content: bytes) -> SecretValueRecord:
    """Return the record that holds the value of one version of a secret."""
    record_id = value_id(SecretId(secret_id), VersionNumber(number))
    return SecretValueRecord(id=record_id, value=SecretBytes(content))


class UnreliableEngine:
    """Wraps a storage engine, so that a test can drop transactions, responses and cancellations."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self.lose_next = 0
        """How many of the next transactions are applied but lose their response."""
        self.drop_next = 0
        """How many of the next transactions are lost before they are applied."""
        self.cancels_to_lose = 0
        """How many of the next cancellations return OutcomeUnknown."""
        self.cancel_forwarded = asyncio.Event()
        """An event that is set when a cancellation is forwarded to the real engine."""
        self.sent: list[tuple[Compare, ...]] = []

    def __getattr__(self, name: str) -> object:
        return getattr(self._engine, name)

    async def transact(
        self, request_id: bytes, compares: tuple[Compare, ...], operations: tuple[Operation, ...]
    ) -> Outcome:
        """Forward a transaction, or lose it or its response if the test has arranged that."""
        self.sent.append(tuple(compares))
        if self.drop_next:
            self.drop_next -= 1
            return OutcomeUnknown("dropped by the test")
        outcome = await self._engine.transact(request_id, compares, operations)
        if self.lose_next:
            self.lose_next -= 1
            return OutcomeUnknown("lost by the test")
        return outcome

    async def cancel(self, request_id: bytes) -> Committed | Cancelled | OutcomeUnknown:
        """Forward a cancellation, or return OutcomeUnknown if the test has arranged that."""
        if self.cancels_to_lose:
            self.cancels_to_lose -= 1
            return OutcomeUnknown("held up by the test")
        self.cancel_forwarded.set()
        return await self._engine.cancel(request_id)
