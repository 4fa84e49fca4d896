"""Who may read what a service printed, what is on record of it, and which nodes are asked."""

import asyncio
from typing import Any, cast

import pytest

from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.policy import Role
from strongroom.cluster.features.service_logs.operations import (
    MAX_CONCURRENT,
    RECORDED_S,
    RESERVED,
)
from strongroom.cluster.protocol.api.services import LOG_NODES
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    PermissionDenied,
    ServiceNotFound,
    TooManyRequests,
)
from strongroom.cluster.protocol.wire import LOG_LINES, LogChunk, LogLine
from tests.unit.control.fixtures import lab, stores
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab, operator
from tests.unit.features.service_logs.stage import Stage, read, texts

__all__ = ["lab", "stores"]  # fixtures


@pytest.fixture
async def stage(lab: ControlLab) -> Stage:
    stage = Stage(lab)
    await stage.set_up()
    return stage


async def test_lines_of_every_node_by_the_calendar(stage: Stage) -> None:
    found = await read(stage)
    assert texts(found) == ["said on n2", "said on n1"]
    assert found["cursors"] == {stage.ids["n1"]: 1.0, stage.ids["n2"]: 2.0}
    assert found["elsewhere"] == []
    assert found["silent"] == []
    assert texts(await read(stage, nodes=["n1"])) == ["said on n1"]


async def test_a_cursor_goes_to_its_node(stage: Stage) -> None:
    await read(stage, after={stage.ids["n2"]: 2.5})
    asked = {node_id: after_s for node_id, _, _, after_s in stage.nodes.asked}
    assert asked == {stage.ids["n1"]: None, stage.ids["n2"]: 2.5}


@pytest.mark.threat("T-54")
async def test_auditors_and_other_teams_read_nothing(stage: Stage) -> None:
    """A program may print anything: to read it is more than to see that it runs."""
    with pytest.raises(PermissionDenied):
        await read(stage, principal=AUDITOR)
    await stage.lab.service("blue", uid=22_000, logs=True, labels={"team": "blue"})
    with pytest.raises(PermissionDenied):
        await read(stage, principal=DEPLOYER, name="blue")
    assert stage.nodes.asked == []
    assert texts(await read(stage, principal=DEPLOYER)) == ["said on n2", "said on n1"]


@pytest.mark.threat("T-54")
async def test_a_service_that_keeps_no_log_is_not_asked_for(stage: Stage) -> None:
    await stage.lab.service("mute", uid=22_000)
    await stage.lab.settle(stage.lab.duty())
    with pytest.raises(Conflict, match="service update mute --logs"):
        await read(stage, name="mute")
    with pytest.raises(ServiceNotFound):
        await read(stage, name="nothing")
    assert stage.nodes.asked == []
    assert await stage.recorded() == []


@pytest.mark.threat("T-54")
async def test_a_reading_is_on_record_before_a_node_is_asked(stage: Stage) -> None:
    stage.nodes.gate.clear()
    reading = asyncio.create_task(read(stage))
    async with asyncio.timeout(30):
        for _ in range(2):
            await stage.nodes.arrived.get()
    assert await stage.recorded() == [(ADMIN.name, True)]
    stage.nodes.gate.set()
    await reading


@pytest.mark.threat("T-54")
async def test_a_follower_is_on_record_now_and_then(stage: Stage) -> None:
    """A cursor that was made up is a first reading like any other."""
    after = {stage.ids["n1"]: 1.0}
    for _ in range(3):
        await read(stage, after=after)
    assert len(await stage.recorded()) == 1
    await read(stage)
    assert len(await stage.recorded()) == 2
    await read(stage, principal=DEPLOYER, after=after)
    stage.lab.clock.advance(RECORDED_S)
    await read(stage, after=after)
    callers = [caller for caller, _ in await stage.recorded()]
    assert callers == [ADMIN.name, ADMIN.name, DEPLOYER.name, ADMIN.name]


async def test_nodes_that_say_nothing_are_named(stage: Stage) -> None:
    stage.nodes.chunks[stage.ids["n1"]] = LogChunk(1, (), 0.0, "unavailable")
    stage.nodes.chunks[stage.ids["n2"]] = LogChunk(1, (), 0.0, "service_not_found")
    found = await read(stage)
    assert found["lines"] == []
    assert found["cursors"] == {}
    assert sorted(cast("list[dict[str, str]]", found["silent"]), key=lambda one: one["node"]) == [
        {"node": "n1", "reason": "the node does not answer"},
        {"node": "n2", "reason": "service_not_found"},
    ]


async def test_the_managers_of_other_nodes_are_named(stage: Stage) -> None:
    del stage.nodes.chunks[stage.ids["n2"]]
    found = await read(stage)
    assert texts(found) == ["said on n1"]
    assert found["elsewhere"] == [{"node": "n2", "manager": "127.0.0.1:7443"}]


async def test_only_nodes_that_have_the_service_are_asked(stage: Stage) -> None:
    other = await stage.lab.join("n3")
    stage.nodes.chunks[other] = LogChunk(1, (LogLine(1.0, "stdout", "another's"),), 1.0)
    assert texts(await read(stage, nodes=["n3"])) == []
    await read(stage)
    assert {node_id for node_id, *_ in stage.nodes.asked} == set(stage.ids.values())


async def test_more_nodes_than_one_request_asks_are_named(lab: ControlLab) -> None:
    stage = Stage(lab)
    await stage.set_up(LOG_NODES + 1)
    found = await read(stage)
    assert len(texts(found)) == LOG_NODES
    assert [one["reason"] for one in cast("list[dict[str, str]]", found["silent"])] == ["not asked"]


async def test_a_time_that_a_node_made_up_is_not_shown(stage: Stage) -> None:
    lines = tuple(LogLine(at, "stdout", "x") for at in (1e300, -1e300, float("nan")))
    stage.nodes.chunks[stage.ids["n1"]] = LogChunk(1, lines, 1.0)
    found = cast("list[dict[str, Any]]", (await read(stage, nodes=["n1"]))["lines"])
    assert [line["at"] for line in found] == [None, None, None]


@pytest.mark.parametrize("tail", [-1, LOG_LINES + 1])
async def test_a_number_of_lines_out_of_range_is_refused(stage: Stage, tail: int) -> None:
    with pytest.raises(InvalidRequest):
        await read(stage, tail=tail)


async def flooded(stage: Stage) -> tuple[list[asyncio.Task[dict[str, object]]], int]:
    """Let a team's deployers ask for as much as they can; return who waits, and how many do."""
    stage.nodes.gate.clear()
    team = [operator(f"d{number}", Role.DEPLOYER, team="red") for number in range(9)]
    reading = [asyncio.create_task(read(stage, principal=one)) for one in team for _ in range(9)]
    await asyncio.sleep(0.1)
    waiting = [one for one in reading if not one.done()]
    assert {type(one.exception()) for one in reading if one.done()} == {TooManyRequests}
    return waiting, len(waiting)


@pytest.mark.threat("T-74")
async def test_a_team_that_reads_all_it_can_leaves_admins_a_place(stage: Stage) -> None:
    waiting, count = await flooded(stage)
    assert count == MAX_CONCURRENT - RESERVED
    admins = asyncio.create_task(read(stage))
    await asyncio.sleep(0.1)
    assert not admins.done()
    stage.nodes.gate.set()
    assert texts(await admins)
    await asyncio.gather(*waiting)
    assert texts(await read(stage, principal=DEPLOYER))


@pytest.mark.control("T-74", without="cluster/control/fair_slots.py::FairSlots")
async def test_a_team_takes_the_admins_places_without_shares(
    stage: Stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def take(places: FairSlots, who: str, *, preferred: bool = False) -> bool:
        places._taken[who] = places.of(who) + 1
        places._together += 1
        places._plain += not preferred
        if places._together > places.total:
            places.free(who, preferred=preferred)
            return False
        return True

    monkeypatch.setattr(FairSlots, "take", take)
    waiting, count = await flooded(stage)
    assert count == MAX_CONCURRENT
    with pytest.raises(TooManyRequests):
        await read(stage)
    stage.nodes.gate.set()
    await asyncio.gather(*waiting)
