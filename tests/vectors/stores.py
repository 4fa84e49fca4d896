"""Opens saved stores in the test's process, and reads what they contain."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from strongroom.cluster.config import Config
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.manager.storage import engine_start
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import RestoreRequest, UnlockRequest
from strongroom.cluster.protocol.ids import ManagerId, SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import summarize_chains
from tests.harness.network.ports import find_free_ports
from tests.vectors.saved_clusters import SavedCluster


class ShiftedClock(Clock):
    """A running clock whose wall time starts at `start_s`."""

    def __init__(self, start_s: float) -> None:
        self._behind_s = super().now_s() - start_s

    def now_s(self) -> float:
        return super().now_s() - self._behind_s


def build_config(base: Path, etcd: Path | None = None) -> Config:
    """Return the configuration of a manager with its directories under `base`."""
    api, join, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
    for place in (base / "data", base / "run"):
        place.mkdir(mode=0o700, parents=True, exist_ok=True)
    return Config("m1", "127.0.0.1", base / "data", base / "run", api, join, peer, etcd=etcd)


@contextlib.asynccontextmanager
async def open_stopped_store(
    base: Path, key: str, etcd: Path | None = None
) -> AsyncIterator[SealedStore]:
    """Open the store of a stopped manager, so that no upgrade or background task changes it."""
    config, clock, entropy = build_config(base, etcd), Clock(), Entropy()
    contents, _ = open_seal_file(config.seal_file, UnlockKey.parse(SecretBytes(key.encode())))
    kind = engine_start.engine_kind(config)
    async with contextlib.AsyncExitStack() as stack:
        started = await engine_start.start_engine(config, kind, contents, clock, entropy)
        stack.push_async_callback(started.stop)
        await engine_start.wait_for_engine(started)
        keyring, contents = await engine_start.wait_for_keyring(started, contents, lambda _: None)
        store = await SealedStore.open(
            started.engine,
            keyring,
            root_key=contents.root_key,
            manager_id=ManagerId(contents.manager_id),
            boot=entropy.id(),
            clock=clock,
            entropy=entropy,
        )
        stack.push_async_callback(store.close)
        yield store


@contextlib.asynccontextmanager
async def run_manager(base: Path, start_s: float, key: str = "") -> AsyncIterator[Lifecycle]:
    """Run a manager whose clock starts at `start_s`, and unlock it if there is a `key`."""
    manager = Lifecycle(build_config(base), ShiftedClock(start_s), Entropy())
    try:
        if key:
            assert [step async for step in manager.unlock(UnlockRequest(unlock_key=key))]
        yield manager
    finally:
        await manager.stop()


async def restore_backup(manager: Lifecycle, files: list[Path], key: str) -> None:
    """Restore a full backup and its increments on an empty manager."""
    for number, path in enumerate(files):
        await manager.receive_backup(0, path.read_bytes(), number)
    request = RestoreRequest(
        unlock_key=key, engine="sqlite", operator="restorer", csr=make_csr(new_key())
    )
    assert [step async for step in manager.restore(request)]


def count_records(store: SealedStore) -> dict[str, int]:
    """Return the number of records of each kind that occurs, except secret values."""
    kinds = [kind for kind in Kind if kind is not Kind.SECRET_VALUE]
    counts = {kind.value: sum(1 for _ in store.view.table(kind).values()) for kind in kinds}
    return {kind: count for kind, count in counts.items() if count}


def read_values(store: SealedStore) -> dict[str, list[str]]:
    """Return the value of each version of each secret that still has one, in hex."""
    return {
        stored.record.name: [
            store.open_value(SecretId(stored.record.id), VersionNumber(version.number))
            .reveal()
            .hex()
            for version in stored.record.versions
            if not version.destroyed
        ]
        for stored in store.view.secrets.values()
    }


async def assert_intact(store: SealedStore) -> None:
    """Assert that every record decrypts, and that the audit log agrees with the records."""
    assert store.view.faults == ()
    assert (await summarize_chains(store)).wrong == []


async def assert_store_is_as_saved(
    saved: SavedCluster, base: Path, etcd: Path | None = None
) -> None:
    """Unpack a saved cluster into `base`, and assert that its store opens with nothing missing."""
    expected = saved.unpack(base)
    async with open_stopped_store(base / "m1", saved.unlock_key, etcd) as store:
        assert store.view.format == saved.store_format
        assert count_records(store) == saved.records
        assert read_values(store) == expected["values"]
        await assert_intact(store)
