"""Fixtures and a helper for tests that mount volumes through the agent's Docker plugin."""

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from strongroom.agent.config import AgentConfig
from tests.harness.components.running_agent import enrol_agent
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call

A_1, A_2 = b"value of a version 1", b"value of a version 2"
ASSIGNED = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001)


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(
            data_dir=tmp_path / "data", run_dir=run_dir, docker_plugin=tmp_path / "plugin.sock"
        )


@pytest.fixture
async def manager(config: AgentConfig) -> AsyncIterator[TlsPeer]:
    async with serve_peer(TlsPeer(ASSIGNED)) as running:
        enrol_agent(config, running)
        yield running


async def mount_volume(config: AgentConfig, name: str = "shop_red", **options: str) -> Path:
    """Ask the agent's Docker volume plugin to create and mount a volume; return the mount point.

    These are the requests that `docker compose up` causes.
    """
    opts = {"service": "red", **options}
    socket = config.docker_plugin
    await poll_until(socket.exists)
    assert await call(socket, "VolumeDriver.Create", Name=name, Opts=opts) == {"Err": ""}
    response = await call(socket, "VolumeDriver.Mount", Name=name, ID="4f" * 32)
    assert response["Err"] == ""
    return Path(str(response["Mountpoint"]))
