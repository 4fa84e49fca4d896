"""The agent refuses to mount a volume that lacks files, and later starts the blocked containers."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.features.volume_plugin import blocked, plugin
from strongroom.agent.features.volume_plugin.admission import Admission
from strongroom.cluster.host.system import Clock
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call
from tests.servers.agent.features.volume_plugin.engine_socket import FakeEngine, serve_fake_engine

pytestmark = pytest.mark.needs_root

RED = {"id-red": build_service_assignment("red", ("a", 1), ("b", 1), uid=61001)}
NO_PLUGIN = (
    'get shop_red: error looking up volume plugin strongroom: plugin "strongroom" not found',
    "get shop_red: no such volume",
)
"""The errors that Docker records for a container that it started before the agent ran."""


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(
            data_dir=tmp_path / "data",
            run_dir=run_dir,
            docker_plugin=run_dir / "plugin.sock",
            engine_socket=run_dir / "engine.sock",
        )


@pytest.fixture
async def manager(config: AgentConfig) -> AsyncIterator[TlsPeer]:
    async with serve_peer(TlsPeer()) as made:
        enrol_agent(config, made)
        yield made


@pytest.fixture
async def engine(config: AgentConfig) -> AsyncIterator[FakeEngine]:
    async with serve_fake_engine(config.engine_socket, config.docker_plugin) as made:
        yield made


async def assign(manager: TlsPeer, services) -> None:
    acks = len(manager.acks)
    await manager.push(*services.values())
    await poll_until(lambda: len(manager.acks) > acks)


async def create_volume(config: AgentConfig, name: str = "shop_red", **options: str) -> None:
    await poll_until(config.docker_plugin.exists)
    opts = {"service": "red", **options}
    assert await call(config.docker_plugin, "VolumeDriver.Create", Name=name, Opts=opts) == {
        "Err": ""
    }


async def try_mount(config: AgentConfig, name: str = "shop_red") -> str:
    response = await call(config.docker_plugin, "VolumeDriver.Mount", Name=name)
    assert bool(response["Err"]) != ("Mountpoint" in response)
    return str(response["Err"])


@pytest.mark.threat("T-115")
@pytest.mark.control(
    "T-115", without="agent/features/volume_plugin/admission.py::Admission.find_refusal"
)
async def test_mount_is_refused_until_the_service_has_all_its_files(config, manager, monkeypatch):
    config = replace(config, engine_socket=None)
    async with run_agent(config):
        await create_volume(config, wait="0")
        await poll_until(lambda: bool(manager.acks))
        assert "service red does not exist or is not placed" in await try_mount(config)
        assert "`docker compose up -d`" in await try_mount(config)

        placeholder = msgspec.structs.replace(RED["id-red"], files=(), fault="it is too large")
        await assign(manager, {"id-red": placeholder})
        assert "it is too large" in await try_mount(config)

        await assign(manager, {"id-red": build_service_assignment("red", uid=61001)})
        assert await try_mount(config) == "", "a service may have no files"
        await assign(manager, RED)
        assert await try_mount(config) == ""
        await assign(manager, {})
        assert "is held" in await try_mount(config)

        # Without the mechanism the container starts with an empty volume.
        monkeypatch.setattr(Admission, "find_refusal", lambda *_: asyncio.sleep(0, ""))
        assert await try_mount(config) == ""


async def test_mounting_a_volume_with_an_expired_secret_is_refused_even_after_agent_restart(config):
    assigned = build_service_assignment("red", ("a", 1), ("b", 1), uid=61001, leases={"a": None})
    clock = ManualClock(Clock().now())
    async with serve_peer(TlsPeer(assigned)) as manager:
        enrol_agent(config, manager)
        async with run_agent(config, clock):
            await create_volume(config)
            await poll_until((config.mount_root / "red/a").exists)
            assert await try_mount(config) == ""
            manager.grants_leases = False
            clock.advance(120.0)
            await poll_until(lambda: not (config.mount_root / "red/a").exists())
            await create_volume(config, "impatient", wait="0")
            assert "lease" in await try_mount(config, "impatient")
    async with run_agent(config, clock):
        await poll_until(config.docker_plugin.exists)
        assert (config.mount_root / "red/b").exists()
        assert "lost files at the end of their lease" in await try_mount(config)


async def test_mounting_a_volume_waits_for_an_unreachable_manager_only_if_the_wait_option_is_set(
    config,
):
    async with serve_peer(TlsPeer()) as manager:
        enrol_agent(config, manager)
    async with run_agent(config):
        await create_volume(config)
        await create_volume(config, "patient", wait="20")
        waiting = asyncio.create_task(try_mount(config, "patient"))
        assert "`strongroom unlock`" in await try_mount(config)
        assert "the agent starts the container" in await try_mount(config)
        assert not waiting.done()
    assert "is held" in await waiting


@pytest.mark.threat("T-116")
@pytest.mark.control("T-116", without="agent/features/volume_plugin/blocked.py::_is_about_volumes")
async def test_agent_starts_only_containers_that_failed_to_mount_a_strongroom_volume(
    config, manager, engine, monkeypatch
) -> None:
    others = [
        engine.add("stopped"),
        engine.add("created", status="created"),
        engine.add("broken", error="port is already allocated"),
        engine.add("foreign", volumes=("nfs",), error="get nfs: no such volume"),
        engine.add("once", error=NO_PLUGIN[0], labels={"com.docker.compose.oneoff": "True"}),
        engine.add("behind-stopped", volumes=(), network_mode="container:stopped"),
    ]
    waiting = [engine.add(f"early{n}", error=error) for n, error in enumerate(NO_PLUGIN)]
    waiting += [engine.add("db"), engine.add("sidecar", volumes=(), network_mode="container:db")]
    both = engine.add("both", volumes=("shop_red", "shop_blue"))
    engine.responds.clear()
    async with run_agent(config):
        await create_volume(config, wait="0")
        await create_volume(config, "shop_blue", service="blue", wait="0")
        for container in (others[-1], *waiting[-2:], both):
            await engine.start(container)
    engine.responds.set()
    async with run_agent(config):
        await poll_until(lambda: len(manager.acks) > 0 and engine.lists > 0)
        await assign(manager, RED)
        await poll_until(lambda: all(container.status == "running" for container in waiting))
        assert both.starts == 0
        await assign(
            manager, {**RED, "id-blue": build_service_assignment("blue", ("c", 1), uid=61002)}
        )
        await poll_until(lambda: both.status == "running")
        assert [container.starts for container in (*waiting, both)] == [1] * 5
        assert [container.name for container in others if container.starts] == []

        # Without the mechanism, whoever assigns a service starts containers that others left.
        monkeypatch.setattr(blocked, "_is_about_volumes", lambda *_: True)
        await call(config.docker_plugin, "Plugin.Activate")
        await poll_until(lambda: engine.containers["broken"].status == "running")


async def test_agent_restarts_the_sidecars_of_a_container_that_it_starts(config, manager, engine):
    def add(name: str, status: str = "running", **fields):
        return engine.add(name, volumes=(), status=status, **fields)

    db, joined = engine.add("db"), "container:db"
    sidecars = [
        add("client", network_mode=joined),
        add("memory", ipc_mode=joined),
        add("failed", "exited", ipc_mode=joined, error="failed to join IPC namespace"),
    ]
    others = [
        add("unrelated"),
        add("stopped", "exited", ipc_mode=joined),
        add("job", network_mode=joined, labels={"com.docker.compose.oneoff": "True"}),
    ]
    async with run_agent(config):
        await create_volume(config, wait="0")
        await engine.start(db)
        await assign(manager, RED)
        await poll_until(lambda: all(container.starts for container in sidecars))
    assert [container.starts for container in (db, *sidecars)] == [1] * 4
    assert [container.name for container in others if container.starts] == []


async def test_agent_retries_container_that_failed_to_start_because_volume_plugin_was_missing(
    config, engine
):
    async with serve_peer(TlsPeer()) as manager:
        enrol_agent(config, manager)
    async with run_agent(config):
        await create_volume(config)
        await try_mount(config)
        container = engine.add("db", error=NO_PLUGIN[0])
        await call(config.docker_plugin, "Plugin.Activate")
        await poll_until(lambda: "`strongroom unlock`" in container.error)
        assert container.status == "exited"
        assert container.starts == 1


async def test_container_waiting_for_secrets_starts_even_if_listing_docker_volumes_hangs(
    config, manager, engine
):
    engine.lists_volumes.clear()
    container = engine.add("db")
    async with run_agent(config):
        await create_volume(config, wait="0")
        await engine.start(container)
        await assign(manager, RED)
        await poll_until(lambda: container.status == "running")


async def test_agent_stops_retrying_a_container_that_fails_for_a_reason_unrelated_to_secrets(
    config, manager, engine
):
    container = engine.add("db", breaks="port is already allocated")
    async with run_agent(config):
        await create_volume(config, wait="0")
        await engine.start(container)
        await assign(manager, RED)
        await poll_until(lambda: container.error == container.breaks)
        lists = engine.lists
        await poll_until(lambda: engine.lists > lists + 1)
        assert container.starts == 1


async def test_container_that_mounts_one_file_of_a_volume_is_not_started_until_that_file_exists(
    config, manager, engine
):
    async with run_agent(config):
        await create_volume(config, wait="0")
        await assign(manager, RED)
        mounted = await call(config.docker_plugin, "VolumeDriver.Mount", Name="shop_red")
        file = f"{mounted['Mountpoint']}/c"
        error = f"cannot access path {file}: lstat {file}: no such file or directory"
        container = engine.add("db", error=error)
        for _ in range(2):
            lists = engine.lists
            await call(config.docker_plugin, "Plugin.Activate")
            await poll_until(lambda lists=lists: engine.lists > lists)
        assert container.starts == 0
        await assign(
            manager, {"id-red": build_service_assignment("red", ("a", 1), ("c", 1), uid=61001)}
        )
        await poll_until(lambda: container.status == "running")


async def test_agent_delays_its_exit_to_serve_unmount_requests_while_docker_shuts_down(
    config, manager, engine, monkeypatch
) -> None:
    monkeypatch.setattr(plugin, "ENGINE_STOP_S", 600.0)

    async def unmount_late():
        await asyncio.sleep(1.0)  # an agent that does not wait has gone by then
        response = await call(config.docker_plugin, "VolumeDriver.Unmount", Name="shop_red")
        engine.responds.set()  # the agent of an engine that responds stops at once
        return response

    async with run_agent(config):
        await create_volume(config)
        await assign(manager, RED)
        assert await try_mount(config) == ""
        engine.responds.clear()
        unmounting = asyncio.create_task(unmount_late())
    assert await unmounting == {"Err": ""}
    assert not config.docker_plugin.exists()
