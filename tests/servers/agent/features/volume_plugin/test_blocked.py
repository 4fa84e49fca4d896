"""A running agent refuses volumes without files, and starts only the containers that it held."""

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
from tests.harness.components.running_agent import enrol, running, until
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.scripted_peer import service
from tests.harness.fakes.tls_peer import TlsPeer, served
from tests.harness.host.mounts import mounts_taken_away, reachable_directory
from tests.servers.agent.features.volume_plugin.engine import call
from tests.servers.agent.features.volume_plugin.engine_socket import ServedEngine, served_engine

pytestmark = pytest.mark.needs_root

RED = {"id-red": service("red", ("a", 1), ("b", 1), uid=61001)}
NO_PLUGIN = (
    'get shop_red: error looking up volume plugin strongroom: plugin "strongroom" not found',
    "get shop_red: no such volume",
)
"""What engines retain for a container that they started before the agent ran."""


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, mounts_taken_away(run_dir):
        yield AgentConfig(
            data_dir=tmp_path / "data",
            run_dir=run_dir,
            docker_plugin=run_dir / "plugin.sock",
            engine_socket=run_dir / "engine.sock",
        )


@pytest.fixture
async def manager(config: AgentConfig) -> AsyncIterator[TlsPeer]:
    async with served(TlsPeer()) as made:
        enrol(config, made)
        yield made


@pytest.fixture
async def engine(config: AgentConfig) -> AsyncIterator[ServedEngine]:
    async with served_engine(config.engine_socket, config.docker_plugin) as made:
        yield made


async def assign(manager: TlsPeer, services) -> None:
    acks = len(manager.acks)
    await manager.push(*services.values())
    await until(lambda: len(manager.acks) > acks)


async def create(config: AgentConfig, name: str = "shop_red", **options: str) -> None:
    await until(config.docker_plugin.exists)
    opts = {"service": "red", **options}
    assert await call(config.docker_plugin, "VolumeDriver.Create", Name=name, Opts=opts) == {
        "Err": ""
    }


async def refusal(config: AgentConfig, name: str = "shop_red") -> str:
    response = await call(config.docker_plugin, "VolumeDriver.Mount", Name=name)
    assert bool(response["Err"]) != ("Mountpoint" in response)
    return str(response["Err"])


@pytest.mark.threat("T-115")
@pytest.mark.control(
    "T-115", without="agent/features/volume_plugin/admission.py::Admission.find_refusal"
)
async def test_mount_is_refused_until_the_service_has_all_its_files(
    config, manager, monkeypatch
) -> None:
    config = replace(config, engine_socket=None)
    async with running(config):
        await create(config, wait="0")
        await until(lambda: bool(manager.acks))
        assert "service red does not exist or is not placed" in await refusal(config)
        assert "`docker compose up -d`" in await refusal(config)

        placeholder = msgspec.structs.replace(RED["id-red"], files=(), fault="it is too large")
        await assign(manager, {"id-red": placeholder})
        assert "it is too large" in await refusal(config)

        await assign(manager, {"id-red": service("red", uid=61001)})
        assert await refusal(config) == "", "a service may have no files"
        await assign(manager, RED)
        assert await refusal(config) == ""
        await assign(manager, {})
        assert "is held" in await refusal(config)

        # Without the mechanism the container starts with an empty volume.
        monkeypatch.setattr(Admission, "find_refusal", lambda *_: asyncio.sleep(0, ""))
        assert await refusal(config) == ""


async def test_part_of_the_files_is_refused_also_by_the_next_agent(config) -> None:
    assigned = service("red", ("a", 1), ("b", 1), uid=61001, leases={"a": None})
    clock = ManualClock(Clock().now())
    async with served(TlsPeer(assigned)) as manager:
        enrol(config, manager)
        async with running(config, clock):
            await create(config)
            await until((config.mount_root / "red/a").exists)
            assert await refusal(config) == ""
            manager.grants_leases = False
            clock.advance(120.0)
            await until(lambda: not (config.mount_root / "red/a").exists())
            await create(config, "impatient", wait="0")
            assert "lease" in await refusal(config, "impatient")
    async with running(config, clock):
        await until(config.docker_plugin.exists)
        assert (config.mount_root / "red/b").exists()
        assert "lost files at the end of their lease" in await refusal(config)


async def test_only_a_chosen_wait_waits_for_an_absent_manager(config) -> None:
    async with served(TlsPeer()) as manager:
        enrol(config, manager)
    async with running(config):
        await create(config)
        await create(config, "patient", wait="20")
        waiting = asyncio.create_task(refusal(config, "patient"))
        assert "`strongroom unlock`" in await refusal(config)
        assert "the agent starts the container" in await refusal(config)
        assert not waiting.done()
    assert "is held" in await waiting


@pytest.mark.threat("T-116")
@pytest.mark.control("T-116", without="agent/features/volume_plugin/blocked.py::_is_about_volumes")
async def test_agent_starts_the_containers_that_waited_for_it_and_no_others(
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
    async with running(config):
        await create(config, wait="0")
        await create(config, "shop_blue", service="blue", wait="0")
        for container in (others[-1], *waiting[-2:], both):
            await engine.start(container)
    engine.responds.set()
    async with running(config):
        await until(lambda: len(manager.acks) > 0 and engine.lists > 0)
        await assign(manager, RED)
        await until(lambda: all(one.status == "running" for one in waiting))
        assert both.starts == 0
        await assign(manager, {**RED, "id-blue": service("blue", ("c", 1), uid=61002)})
        await until(lambda: both.status == "running")
        assert [one.starts for one in (*waiting, both)] == [1] * 5
        assert [one.name for one in others if one.starts] == []

        # Without the mechanism, whoever assigns a service starts containers that others left.
        monkeypatch.setattr(blocked, "_is_about_volumes", lambda *_: True)
        await call(config.docker_plugin, "Plugin.Activate")
        await until(lambda: engine.containers["broken"].status == "running")


async def test_error_from_before_the_agent_ran_is_replaced_by_the_reason(config, engine) -> None:
    async with served(TlsPeer()) as manager:
        enrol(config, manager)
    async with running(config):
        await create(config)
        await refusal(config)
        container = engine.add("db", error=NO_PLUGIN[0])
        await call(config.docker_plugin, "Plugin.Activate")
        await until(lambda: "`strongroom unlock`" in container.error)
        assert container.status == "exited"
        assert container.starts == 1


async def test_held_container_starts_while_another_plugin_delays_the_list_of_volumes(
    config, manager, engine
) -> None:
    engine.lists_volumes.clear()
    container = engine.add("db")
    async with running(config):
        await create(config, wait="0")
        await engine.start(container)
        await assign(manager, RED)
        await until(lambda: container.status == "running")


async def test_start_that_fails_for_another_reason_is_not_repeated(config, manager, engine) -> None:
    container = engine.add("db", breaks="port is already allocated")
    async with running(config):
        await create(config, wait="0")
        await engine.start(container)
        await assign(manager, RED)
        await until(lambda: container.error == container.breaks)
        lists = engine.lists
        await until(lambda: engine.lists > lists + 1)
        assert container.starts == 1


async def test_container_is_held_until_the_file_of_its_subpath_arrives(
    config, manager, engine
) -> None:
    async with running(config):
        await create(config, wait="0")
        await assign(manager, RED)
        mounted = await call(config.docker_plugin, "VolumeDriver.Mount", Name="shop_red")
        file = f"{mounted['Mountpoint']}/c"
        error = f"cannot access path {file}: lstat {file}: no such file or directory"
        container = engine.add("db", error=error)
        for _ in range(2):
            lists = engine.lists
            await call(config.docker_plugin, "Plugin.Activate")
            await until(lambda lists=lists: engine.lists > lists)
        assert container.starts == 0
        await assign(manager, {"id-red": service("red", ("a", 1), ("c", 1), uid=61001)})
        await until(lambda: container.status == "running")


async def test_agent_that_stops_with_its_engine_still_answers_an_unmount(
    config, manager, engine, monkeypatch
) -> None:
    monkeypatch.setattr(plugin, "ENGINE_STOP_S", 600.0)

    async def unmount_late():
        await asyncio.sleep(1.0)  # an agent that does not wait has gone by then
        response = await call(config.docker_plugin, "VolumeDriver.Unmount", Name="shop_red")
        engine.responds.set()  # the agent of an engine that responds stops at once
        return response

    async with running(config):
        await create(config)
        await assign(manager, RED)
        assert await refusal(config) == ""
        engine.responds.clear()
        unmounting = asyncio.create_task(unmount_late())
    assert await unmounting == {"Err": ""}
    assert not config.docker_plugin.exists()
