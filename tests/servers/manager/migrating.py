"""Helpers that create a manager on SQLite and migrate its store to etcd."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import InitRequest, MigrateRequest
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.steps import Create, Write
from tests.harness.components.stores import build_secret_record, build_value_record
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.etcd_cluster import require_etcd
from tests.servers.manager.lifecycles import run_manager

TIMEOUT_S = 60.0


@pytest.fixture
def config(tmp_path: Path) -> Config:
    api, join, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
    data_dir, run_dir = tmp_path / "data", tmp_path / "run"
    for directory in (data_dir, run_dir):
        directory.mkdir(mode=0o700)
    return Config("m1", "127.0.0.1", data_dir, run_dir, api, join, peer, etcd=require_etcd())


@asynccontextmanager
async def init_on_sqlite(config: Config) -> AsyncIterator[tuple[Lifecycle, str]]:
    """Initialise a cluster on SQLite with one secret; yield the manager and its unlock key."""
    async with run_manager(config) as manager:
        key = manager.new_unlock_key()
        csr = make_csr(new_key())
        await manager.init(
            InitRequest(
                unlock_key=key,
                engine="sqlite",
                trust_domain="test.strongroom",
                operator="ada",
                csr=csr,
            )
        )
        store = manager.serving().store
        await store.commit(
            Write(
                (Create(build_secret_record("s", 1)), Create(build_value_record("s", 1, b"kept")))
            )
        )
        yield manager, key


async def migrate(manager: Lifecycle) -> list[str]:
    async with asyncio.timeout(TIMEOUT_S):
        return [step.get("step", "") async for step in manager.migrate(MigrateRequest(to="etcd"))]


def read_engine_and_value(manager: Lifecycle) -> tuple[str, bytes]:
    """Return which storage engine the manager uses, and the value of its only secret."""
    serving = manager.serving()
    stored = serving.store.view.table(Kind.SECRET).get("s")
    assert stored is not None
    assert isinstance(stored.record, SecretRecord)
    opened: SecretBytes = serving.store.open_value("s", 1)  # type: ignore[arg-type]  # plain ids
    return ("etcd" if serving.started.etcd else "sqlite"), opened.reveal()
