"""Sockets and their directories: one service's, from its coming to its going, whoever the agent."""

import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from strongroom.agent.config import AgentConfig
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.workload.local_api import LocalApi
from strongroom.agent.workload.socket import ServiceSockets
from strongroom.cluster.protocol.wire import ServiceAssignment
from tests.harness.fakes.scripted_peer import service

WEB = replace(service("web"), uid=os.geteuid(), gid=os.getegid())


@pytest.fixture
def config(tmp_path: Path) -> AgentConfig:
    return AgentConfig(data_dir=tmp_path / "data", run_dir=tmp_path / "run")


def sockets_of(config: AgentConfig) -> ServiceSockets:
    return ServiceSockets(config, LocalApi(config, MountTable(config), lambda _file: True))


async def started(config: AgentConfig, **services: ServiceAssignment) -> ServiceSockets:
    sockets = sockets_of(config)
    await sockets.adopt(services)
    return sockets


async def test_next_agent_listens_in_the_same_directory(config: AgentConfig) -> None:
    """Programs that run have it mounted, and find the new socket there. Also an agent's before
    ids were known: it is the same directory."""
    first = await started(config, red=WEB)
    directory = config.run_dir / "workload" / "web"
    held = directory.stat().st_ino
    await first.close_all()
    second = await started(config, red=WEB)
    assert directory.stat().st_ino == held
    assert (directory / "workload.sock").exists()
    await second.close_all()


@pytest.mark.threat("T-58")
async def test_agent_that_died_leaves_no_directory_to_the_next_of_a_name(
    config: AgentConfig,
) -> None:
    first = await started(config, red=WEB)
    held = os.open(config.run_dir / "workload" / "web", os.O_RDONLY)
    await first.close_all()
    second = await started(config)
    await second.follow({"blue": WEB})
    assert (config.run_dir / "workload" / "web" / "workload.sock").exists()
    assert os.listdir(held) == []  # noqa: PTH208  # the directory has no path any more
    os.close(held)
    await second.close_all()


@pytest.mark.threat("T-58")
async def test_directory_that_cannot_be_taken_away_is_nobodys(
    config: AgentConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As one that a person has mounted something in: no socket is better than a shared one."""
    sockets = await started(config, red=WEB)

    def busy(_path: Path) -> None:
        raise OSError(16, "Device or resource busy")

    with monkeypatch.context() as patched:
        patched.setattr("strongroom.agent.workload.socket.shutil.rmtree", busy)
        await sockets.leave(())
    await sockets.follow({"blue": WEB})
    assert sockets.describe("web") is None
    await sockets.leave({"blue"})
    await sockets.follow({"blue": WEB})
    assert (config.run_dir / "workload" / "web" / "workload.sock").exists()
    await sockets.close_all()


@pytest.mark.needs_root
async def test_new_owner_gets_a_new_socket_in_the_same_directory(config: AgentConfig) -> None:
    sockets = await started(config, red=WEB)
    path = config.run_dir / "workload" / "web" / "workload.sock"
    directory = path.parent.stat().st_ino
    await sockets.follow({"red": replace(WEB, gid=WEB.gid + 1)})
    assert path.parent.stat().st_ino == directory
    assert path.stat().st_gid == WEB.gid + 1
    await sockets.close_all()
