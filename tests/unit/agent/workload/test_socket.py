"""Each socket directory belongs to one service for its lifetime, also across agent restarts."""

import os
from pathlib import Path

import pytest
from msgspec.structs import replace

from strongroom.agent.config import AgentConfig
from strongroom.agent.mounts.table import MountTable
from strongroom.agent.workload.local_api import LocalApi
from strongroom.agent.workload.socket import ServiceSockets
from strongroom.cluster.protocol.wire import ServiceAssignment
from tests.harness.fakes.scripted_peer import build_service_assignment

WEB = replace(build_service_assignment("web"), uid=os.geteuid(), gid=os.getegid())


@pytest.fixture
def config(tmp_path: Path) -> AgentConfig:
    return AgentConfig(data_dir=tmp_path / "data", run_dir=tmp_path / "run")


def build_sockets(config: AgentConfig) -> ServiceSockets:
    return ServiceSockets(config, LocalApi(config, MountTable(config), lambda _file: True))


async def start_sockets(config: AgentConfig, **services: ServiceAssignment) -> ServiceSockets:
    sockets = build_sockets(config)
    await sockets.adopt(services)
    return sockets


async def test_restarted_agent_reuses_socket_directory(config: AgentConfig) -> None:
    """Running programs have their service's socket directory bind-mounted. If a restarted agent
    recreated that directory, they would never see its new socket.

    The agent must also reuse directories from older releases, which did not record the id of the
    service that owns them.
    """
    first = await start_sockets(config, red=WEB)
    directory = config.run_dir / "workload" / "web"
    held = directory.stat().st_ino
    await first.close_all()
    second = await start_sockets(config, red=WEB)
    assert directory.stat().st_ino == held
    assert (directory / "workload.sock").exists()
    await second.close_all()


@pytest.mark.threat("T-58")
async def test_new_service_with_same_name_gets_new_socket_directory_after_restart(
    config: AgentConfig,
) -> None:
    first = await start_sockets(config, red=WEB)
    held = os.open(config.run_dir / "workload" / "web", os.O_RDONLY)
    await first.close_all()
    second = await start_sockets(config)
    await second.follow({"blue": WEB})
    assert (config.run_dir / "workload" / "web" / "workload.sock").exists()
    assert os.listdir(held) == []  # noqa: PTH208  # the directory has no path any more
    os.close(held)
    await second.close_all()


@pytest.mark.threat("T-58")
async def test_undeletable_socket_directory_is_not_reused_by_new_service(
    config: AgentConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The agent may fail to delete a removed service's socket directory, for example if something
    is mounted in it. A new service with the same name then gets no socket, because the removed
    service's programs could reach a socket in that directory.
    """
    sockets = await start_sockets(config, red=WEB)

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
async def test_changing_a_services_gid_recreates_its_socket_in_the_same_directory(
    config: AgentConfig,
):
    sockets = await start_sockets(config, red=WEB)
    path = config.run_dir / "workload" / "web" / "workload.sock"
    directory = path.parent.stat().st_ino
    await sockets.follow({"red": replace(WEB, gid=WEB.gid + 1)})
    assert path.parent.stat().st_ino == directory
    assert path.stat().st_gid == WEB.gid + 1
    await sockets.close_all()
