"""Backups, and their restore on an empty manager."""

import asyncio
import json
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import Restored, RestoreRequest
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from tests.harness.network.ports import free_ports

PATIENCE_S = 60.0
VECTORS = Path(__file__).parents[2] / "vectors"
CONTENT = (VECTORS / "backup_v1.bin").read_bytes()
KNOWN = json.loads((VECTORS / "backup_v1.json").read_text())


def resize(directory: Path, mebibytes: int) -> None:
    subprocess.run(["mount", "-o", f"remount,size={mebibytes}m", directory], check=True)


@pytest.fixture
def config(tmp_path: Path) -> Config:
    api, join, peer = (Address("127.0.0.1", port) for port in free_ports(3))
    data_dir, run_dir = tmp_path / "data", tmp_path / "run"
    for directory in (data_dir, run_dir):
        directory.mkdir(mode=0o700)
    return Config("m1", "127.0.0.1", data_dir, run_dir, api, join, peer)


@asynccontextmanager
async def lifecycle(config: Config) -> AsyncIterator[Lifecycle]:
    life = Lifecycle(config, Clock(), Entropy())
    try:
        yield life
    finally:
        await life.stop()


async def send(life: Lifecycle, content: bytes = CONTENT) -> None:
    half = len(content) // 2
    await life.receive_backup(0, content[:half])
    assert await life.receive_backup(half, content[half:]) == {"size": len(content)}


def request(engine: str = "sqlite", **more: str) -> RestoreRequest:
    return RestoreRequest(
        unlock_key=more.get("unlock_key", KNOWN["unlock_key"]),
        engine=engine,
        operator="root",
        csr=make_csr(new_key()),
        recovery_key=more.get("recovery_key", ""),
    )


async def restore(life: Lifecycle, asked: RestoreRequest) -> Restored:
    async with asyncio.timeout(PATIENCE_S):
        (answer,) = [one async for one in life.restore(asked) if "reply" in one]
    return answer


def values_in(life: Lifecycle) -> dict[str, bytes]:
    """Return the first version of each secret that has it."""
    store = life.serving().store
    secrets = [stored.record for stored in store.view.secrets.values()]
    return {
        secret.name: store.open_value(SecretId(secret.id), VersionNumber(1)).reveal()
        for secret in secrets
    }


async def create_backup(life, path):
    backups = life.serving().applications.backups
    path.write_bytes(b"".join([part async for part in await backups.create(LOCAL_ROOT)]))
    return path
