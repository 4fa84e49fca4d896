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
    """Running programs have their service's socket directory mounted, so a restarted agent must
    create its new socket there.

    This also applies to directories created by older agents, which recorded no service id.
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
    """A mount inside an old service's socket directory can block its removal. The new service then
    gets no socket, which is safer than sharing one with the old service.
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
