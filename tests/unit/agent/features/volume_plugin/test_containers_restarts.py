"""`on-change-restart` concerns the containers that run with the old files, and no others."""

import asyncio
from pathlib import Path
from types import SimpleNamespace

from strongroom.agent.features.volume_plugin.containers import Containers
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.agent.programs.processes import Container
from strongroom.cluster.protocol.errors import Conflict

VOLUME = Volume(name="shop_red", service="red", restart=True)


def volumes_of(pids: dict[str, int]) -> SimpleNamespace:
    """Return one volume that these containers see, for as long as they are in `pids`."""
    return SimpleNamespace(
        containers=lambda _: [
            Container(-1, name, 0, (), Path(f"/proc/{pid}/root")) for name, pid in pids.items()
        ],
        in_use=lambda: [(VOLUME, SimpleNamespace(service_id="id-red"))],
        path=lambda _: None,
        held=lambda _: [],
        faults={},
    )


async def change_files(volumes, engine=None, find_held=None) -> Containers:
    async with asyncio.TaskGroup() as group:
        containers = Containers(
            volumes, engine, group, lambda: 0.0, find_held, Path("/nonexistent")
        )
        containers.notify([VOLUME])
    return containers


def get_error(containers: Containers) -> str:
    containers.look_now()
    (report,) = containers.reports(1)
    return report.volumes[0].error


async def test_container_that_is_stopped_before_its_turn_stays_down() -> None:
    pids = {"a": 10, "b": 11, "c": 12}
    restarted = []

    async def restart_container(name: str) -> None:
        if not restarted:
            del pids[max(pids.keys() - {name})]
        restarted.append(name)

    await change_files(volumes_of(pids), SimpleNamespace(restart_container=restart_container))
    assert sorted(restarted) == sorted(pids)


async def test_failed_restart_is_followed_by_a_search_for_held_containers() -> None:
    async def restart_container(_: str) -> None:
        raise Conflict("cannot access path")

    searched = asyncio.Event()
    engine = SimpleNamespace(restart_container=restart_container)
    await change_files(volumes_of({"a": 10}), engine, searched.set)
    assert searched.is_set()


async def test_missed_restart_is_reported_until_the_container_has_started_again() -> None:
    pids = {"a": 10}
    containers = await change_files(volumes_of(pids))
    assert "--engine-socket" in get_error(containers)
    pids["a"] = 20
    assert get_error(containers) == ""


async def test_files_that_arrive_before_the_container_need_no_restart() -> None:
    assert get_error(await change_files(volumes_of({}))) == ""
