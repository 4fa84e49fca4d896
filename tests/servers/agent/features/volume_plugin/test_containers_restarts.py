"""`on-change-restart` concerns the containers that run with the old files, and no others."""

import asyncio
from itertools import groupby
from pathlib import Path
from types import SimpleNamespace

import pytest

from strongroom.agent.features.volume_plugin import restarted
from strongroom.agent.features.volume_plugin.containers import Containers
from strongroom.agent.features.volume_plugin.engine import ContainerState, InspectedContainer
from strongroom.agent.features.volume_plugin.volumes import Volume
from strongroom.agent.programs.processes import Container
from strongroom.cluster.protocol.errors import Conflict, NotFound
from strongroom.cluster.protocol.notices import NOT_RESTARTED, RESTART_FAILED, RESTARTING, UNPROVEN

VOLUME = Volume(name="shop_red", service="red", restart=True)


@pytest.fixture(autouse=True)
def short_probation(monkeypatch):
    for name, seconds in {"PERIOD_S": 0.001, "PROOF_S": 0.0015, "PROBATION_S": 0.0035}.items():
        monkeypatch.setattr(restarted, name, seconds)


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


async def change_files(volumes, engine=None, find_blocked=None) -> Containers:
    async with asyncio.TaskGroup() as group:
        containers = Containers(
            volumes, engine, group, lambda: 0.0, find_blocked, Path("/nonexistent")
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

    async def inspect_container(name: str) -> InspectedContainer:
        return InspectedContainer(name, ContainerState("running"))

    engine = SimpleNamespace(
        restart_container=restart_container, inspect_container=inspect_container
    )
    await change_files(volumes_of(pids), engine)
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
    assert [*containers.list_restart_notices()] == [("red", NOT_RESTARTED)]
    pids["a"] = 20
    assert get_error(containers) == ""
    assert not [*containers.list_restart_notices()]


@pytest.mark.parametrize(
    ("states", "expected"),
    [
        ("running running running running", [""]),
        ("running exited:3 exited:3", [RESTART_FAILED, ""]),
        ("running exited:143 exited:143", [""]),
        ("running crash running running running running running", [RESTART_FAILED, ""]),
        (
            "running crash restarting change restarting running running",
            [RESTART_FAILED, UNPROVEN, RESTARTING, UNPROVEN, ""],
        ),
        ("exited:3 change exited:3 exited:3", [RESTART_FAILED, UNPROVEN, ""]),
    ],
)
async def test_notices_follow_a_restarted_container(states, expected) -> None:
    script, crashes, seen = iter(states.replace("change", "change exited").split()), [], []

    async def note_notice(_: str = "") -> None:
        seen.append(dict(containers.list_restart_notices()).get("red", ""))

    async def inspect_container(name: str) -> InspectedContainer:
        await note_notice()
        for word in script:
            if word == "crash":
                crashes.append(word)
            elif word == "change":
                containers.on_probation.follow({"red": "other files"})
            else:
                status, _, code = word.partition(":")
                state = ContainerState(status, exit_code=int(code or 0))
                return InspectedContainer(name, state, restart_count=len(crashes))
        raise NotFound("no such container")

    engine = SimpleNamespace(restart_container=note_notice, inspect_container=inspect_container)
    async with asyncio.TaskGroup() as group:
        volumes = volumes_of({"a": 10})
        containers = Containers(volumes, engine, group, lambda: 0.0, None, Path("/nonexistent"))
        containers.notify([VOLUME])
        await note_notice()  # the one that goes with the ack
    await note_notice()
    assert [notice for notice, _ in groupby(seen)] == [RESTARTING, UNPROVEN, *expected]


async def test_files_that_arrive_before_the_container_need_no_restart() -> None:
    assert get_error(await change_files(volumes_of({}))) == ""
