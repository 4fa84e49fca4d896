"""Helpers that create backups and restore them on an empty manager."""

import asyncio
import json
import subprocess
from pathlib import Path

import pytest

from strongroom.cluster.config import Config
from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.manager.lifecycle import Lifecycle
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.addresses import Address
from strongroom.cluster.protocol.api.admin import Restored, RestoreRequest
from strongroom.cluster.protocol.ids import SecretId, VersionNumber
from tests.harness.network.ports import find_free_ports

TIMEOUT_S = 60.0
VECTORS = Path(__file__).parents[2] / "vectors"
CONTENT = (VECTORS / "backup_v1.bin").read_bytes()
KNOWN = json.loads((VECTORS / "backup_v1.json").read_text())


def resize_disk(directory: Path, mebibytes: int) -> None:
    subprocess.run(["mount", "-o", f"remount,size={mebibytes}m", directory], check=True)


@pytest.fixture
def config(tmp_path: Path) -> Config:
    api, join, peer = (Address("127.0.0.1", port) for port in find_free_ports(3))
    data_dir, run_dir = tmp_path / "data", tmp_path / "run"
    for directory in (data_dir, run_dir):
        directory.mkdir(mode=0o700)
    return Config("m1", "127.0.0.1", data_dir, run_dir, api, join, peer)


async def upload_backup(manager: Lifecycle, content: bytes = CONTENT) -> None:
    half = len(content) // 2
    await manager.receive_backup(0, content[:half])
    assert await manager.receive_backup(half, content[half:]) == {"size": len(content)}


def build_request(engine: str = "sqlite", **more: str) -> RestoreRequest:
    return RestoreRequest(
        unlock_key=more.get("unlock_key", KNOWN["unlock_key"]),
        engine=engine,
        operator="root",
        csr=make_csr(new_key()),
        recovery_key=more.get("recovery_key", ""),
    )


async def restore(manager: Lifecycle, request: RestoreRequest) -> Restored:
    async with asyncio.timeout(TIMEOUT_S):
        (response,) = [
            progress async for progress in manager.restore(request) if "reply" in progress
        ]
    return response


def read_values(manager: Lifecycle) -> dict[str, bytes]:
    """Return the value of version 1 of each secret, by the secret's name."""
    store = manager.serving().store
    secrets = [stored.record for stored in store.view.secrets.values()]
    return {
        secret.name: store.open_value(SecretId(secret.id), VersionNumber(1)).reveal()
        for secret in secrets
    }


async def create_backup(manager, path):
    backups = manager.serving().applications.backups
    path.write_bytes(b"".join([part async for part in await backups.create(LOCAL_ROOT)]))
    return path
