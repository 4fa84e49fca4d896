"""An in-process cluster for tests: a real store as `strongroom init` leaves it, but no network."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from strongroom.cluster.config import Config
from strongroom.cluster.engine.interface import Engine, EngineStatus
from strongroom.cluster.engine.sqlite import SqliteEngine
from strongroom.cluster.manager.storage.engine_start import StartedEngine
from strongroom.cluster.manager.storage.new_cluster import Founder, Founding
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.seal.unlock import SealKey, UnlockKey, create_seal_file
from strongroom.cluster.store.key_epochs import bootstrap_store
from strongroom.cluster.store.sealed_store import SealedStore
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy

TRUST_DOMAIN = "test.strongroom"


@dataclass
class InitialisedCluster:
    """A newly initialised cluster with one manager, which tests call directly instead of over the
    network. It holds the manager's configuration, keys, open store and request handlers.
    """

    config: Config
    clock: ManualClock
    entropy: SeededEntropy
    unlock_key: UnlockKey
    founding: Founding
    seal_key: SealKey
    store: SealedStore
    started: StartedEngine
    cases: UseCases


def create_config(directory: Path) -> Config:
    """Create a manager's data and run directories, and return its configuration."""
    for name in ("data", "run"):
        (directory / name).mkdir(mode=0o700)
    any_port = Address("127.0.0.1", 7443)
    return Config(
        "m1", "127.0.0.1", directory / "data", directory / "run", any_port, any_port, any_port
    )


@asynccontextmanager
async def initialise_cluster(
    directory: Path, clock: ManualClock, seed: int
) -> AsyncIterator[InitialisedCluster]:
    """Initialise a cluster on SQLite, and yield it with its store open."""
    config, entropy = create_config(directory), SeededEntropy(seed)
    unlock_key = UnlockKey.generate(entropy)
    founding = Founder(config, clock, entropy).found(
        TRUST_DOMAIN, unlock_key, "ada", make_csr(new_key()), node_ttl_s=3_600.0
    )
    contents = founding.contents
    engine = await SqliteEngine.open(directory / "store.db", clock)
    wrapped = founding.keyring.wrap(contents.root_key, entropy)
    await bootstrap_store(engine, founding.keyring, wrapped, founding.records, entropy)
    store = await SealedStore.open(
        engine,
        founding.keyring,
        root_key=contents.root_key,
        manager_id=ManagerId(contents.manager_id),
        boot="b1",
        clock=clock,
        entropy=entropy,
    )
    try:
        yield InitialisedCluster(
            config=config,
            clock=clock,
            entropy=entropy,
            unlock_key=unlock_key,
            founding=founding,
            seal_key=create_seal_file(config.seal_file, unlock_key, contents, entropy),
            store=store,
            started=StartedEngine(engine),
            cases=UseCases.build(
                store, TRUST_DOMAIN, contents.manager_id, clock, entropy, admits_managers=True
            ),
        )
    finally:
        await store.close()
        await engine.close()


class EngineReportingEtcd:
    """Wraps a storage engine so that it claims to be etcd of a given version."""

    def __init__(self, engine: Engine, version: str) -> None:
        self._engine, self._version = engine, version
        self.holders = engine.holders

    async def status(self) -> EngineStatus:
        return replace(await self._engine.status(), kind="etcd", version=self._version)
