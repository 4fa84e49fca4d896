"""A manager that moves from SQLite to etcd."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import InitRequest, MigrateRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import secret, value
from tests.harness.network.ports import free_ports
from tests.harness.servers.etcd_cluster import need_etcd

PATIENCE_S = 60.0


@pytest.fixture
def config(tmp_path: Path) -> Config:
    api, join, peer = (Address("127.0.0.1", port) for port in free_ports(3))
    data_dir, run_dir = tmp_path / "data", tmp_path / "run"
    for directory in (data_dir, run_dir):
        directory.mkdir(mode=0o700)
    return Config("m1", "127.0.0.1", data_dir, run_dir, api, join, peer, etcd=need_etcd())


@asynccontextmanager
async def lifecycle(config: Config) -> AsyncIterator[Lifecycle]:
    """Yield a manager's lifecycle, and stop it at the end."""
    life = Lifecycle(config, Clock(), Entropy())
    try:
        yield life
    finally:
        await life.stop()


@asynccontextmanager
async def founded(config: Config) -> AsyncIterator[tuple[Lifecycle, str]]:
    """Found a cluster on SQLite with a secret in it."""
    async with lifecycle(config) as life:
        key = life.new_unlock_key()
        csr = make_csr(new_key())
        await life.init(
            InitRequest(
                unlock_key=key,
                engine="sqlite",
                trust_domain="test.strongroom",
                operator="ada",
                csr=csr,
            )
        )
        store = life.serving().store
        await store.commit(Write((Create(secret("s", 1)), Create(value("s", 1, b"kept")))))
        yield life, key


async def migrate(life: Lifecycle) -> list[str]:
    async with asyncio.timeout(PATIENCE_S):
        return [step.get("step", "") async for step in life.migrate(MigrateRequest(to="etcd"))]


def held(life: Lifecycle) -> tuple[str, bytes]:
    """Return the engine's kind, and the secret's value."""
    serving = life.serving()
    stored = serving.store.view.table(Kind.SECRET).get("s")
    assert stored is not None
    assert isinstance(stored.record, SecretRecord)
    opened: SecretBytes = serving.store.open_value("s", 1)  # type: ignore[arg-type]  # plain ids
    return ("etcd" if serving.started.etcd else "sqlite"), opened.reveal()
