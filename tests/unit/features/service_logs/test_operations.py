"""Tests the permissions, auditing and node requests of reading a service's logs."""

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
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab, build_operator
from tests.unit.features.service_logs.logging_service import (
    LoggingService,
    list_log_texts,
    read_logs,
)

__all__ = ["lab", "stores"]  # fixtures


@pytest.fixture
async def stage(lab: ControlLab) -> LoggingService:
    stage = LoggingService(lab)
    await stage.set_up()
    return stage


async def test_log_lines_of_all_nodes_are_sorted_by_time(stage: LoggingService) -> None:
    found = await read_logs(stage)
    assert list_log_texts(found) == ["said on n2", "said on n1"]
    assert found["cursors"] == {stage.ids["n1"]: 1.0, stage.ids["n2"]: 2.0}
    assert found["elsewhere"] == []
    assert found["silent"] == []
    assert list_log_texts(await read_logs(stage, nodes=["n1"])) == ["said on n1"]


async def test_log_reading_resumes_from_a_separate_position_on_each_node(stage: LoggingService):
    await read_logs(stage, after={stage.ids["n2"]: 2.5})
    cursors = {node_id: after_s for node_id, _, _, after_s in stage.nodes.requests}
    assert cursors == {stage.ids["n1"]: None, stage.ids["n2"]: 2.5}


@pytest.mark.threat("T-54")
async def test_auditors_and_other_teams_cannot_read_logs(stage: LoggingService) -> None:
    """A program may print secrets, so reading its log needs more rights than seeing its service."""
    with pytest.raises(PermissionDenied):
        await read_logs(stage, principal=AUDITOR)
    await stage.lab.create_service("blue", uid=22_000, logs=True, labels={"team": "blue"})
    with pytest.raises(PermissionDenied):
        await read_logs(stage, principal=DEPLOYER, name="blue")
    assert stage.nodes.requests == []
    assert list_log_texts(await read_logs(stage, principal=DEPLOYER)) == [
        "said on n2",
        "said on n1",
    ]


@pytest.mark.threat("T-54")
async def test_reading_disabled_logs_is_refused_without_contacting_a_node(
    stage: LoggingService,
) -> None:
    await stage.lab.create_service("mute", uid=22_000)
    await stage.lab.run_rounds(stage.lab.duty())
    with pytest.raises(Conflict, match="service update mute --logs"):
        await read_logs(stage, name="mute")
    with pytest.raises(ServiceNotFound):
        await read_logs(stage, name="nothing")
    assert stage.nodes.requests == []
    assert await stage.list_log_reads() == []


@pytest.mark.threat("T-54")
async def test_log_read_is_audited_before_any_node_responds(stage: LoggingService) -> None:
    stage.nodes.gate.clear()
    reading = asyncio.create_task(read_logs(stage))
    async with asyncio.timeout(30):
        for _ in range(2):
            await stage.nodes.arrived.get()
    assert await stage.list_log_reads() == [(ADMIN.name, True)]
    stage.nodes.gate.set()
    await reading


@pytest.mark.threat("T-54")
async def test_following_logs_is_audited_periodically_instead_of_on_every_poll(
    stage: LoggingService,
) -> None:
    """Following a service's logs polls repeatedly, so auditing every poll would flood the audit
    log. A caller's first request is always audited, even if it claims to continue an earlier read,
    because that claim can be forged.
    """
    after = {stage.ids["n1"]: 1.0}
    for _ in range(3):
        await read_logs(stage, after=after)
    assert len(await stage.list_log_reads()) == 1
    await read_logs(stage)
    assert len(await stage.list_log_reads()) == 2
    await read_logs(stage, principal=DEPLOYER, after=after)
    stage.lab.clock.advance(RECORDED_S)
    await read_logs(stage, after=after)
    callers = [caller for caller, _ in await stage.list_log_reads()]
    assert callers == [ADMIN.name, ADMIN.name, DEPLOYER.name, ADMIN.name]


async def test_log_response_lists_failed_nodes_with_the_reason(stage: LoggingService) -> None:
    stage.nodes.chunks[stage.ids["n1"]] = LogChunk(1, (), 0.0, "unavailable")
    stage.nodes.chunks[stage.ids["n2"]] = LogChunk(1, (), 0.0, "service_not_found")
    found = await read_logs(stage)
    assert found["lines"] == []
    assert found["cursors"] == {}
    assert sorted(
        cast("list[dict[str, str]]", found["silent"]), key=lambda entry: entry["node"]
    ) == [
        {"node": "n1", "reason": "the node does not answer"},
        {"node": "n2", "reason": "service_not_found"},
    ]


async def test_log_response_says_where_to_ask_for_a_node_connected_to_another_manager(
    stage: LoggingService,
) -> None:
    del stage.nodes.chunks[stage.ids["n2"]]
    found = await read_logs(stage)
    assert list_log_texts(found) == ["said on n1"]
    assert found["elsewhere"] == [{"node": "n2", "manager": "127.0.0.1:7443"}]


async def test_logs_are_fetched_only_from_nodes_that_run_the_service(stage: LoggingService) -> None:
    other = await stage.lab.join("n3")
    stage.nodes.chunks[other] = LogChunk(1, (LogLine(1.0, "stdout", "another's"),), 1.0)
    assert list_log_texts(await read_logs(stage, nodes=["n3"])) == []
    await read_logs(stage)
    assert {node_id for node_id, *_ in stage.nodes.requests} == set(stage.ids.values())


async def test_log_response_lists_the_nodes_skipped_because_of_the_node_limit(
    lab: ControlLab,
) -> None:
    stage = LoggingService(lab)
    await stage.set_up(LOG_NODES + 1)
    found = await read_logs(stage)
    assert len(list_log_texts(found)) == LOG_NODES
    assert [node["reason"] for node in cast("list[dict[str, str]]", found["silent"])] == [
        "not asked"
    ]


async def test_invalid_timestamp_from_a_node_is_dropped(stage: LoggingService) -> None:
    lines = tuple(LogLine(at, "stdout", "x") for at in (1e300, -1e300, float("nan")))
    stage.nodes.chunks[stage.ids["n1"]] = LogChunk(1, lines, 1.0)
    found = cast("list[dict[str, Any]]", (await read_logs(stage, nodes=["n1"]))["lines"])
    assert [line["at"] for line in found] == [None, None, None]


@pytest.mark.parametrize("tail", [-1, LOG_LINES + 1])
async def test_log_request_with_a_tail_length_out_of_range_is_refused(
    stage: LoggingService, tail: int
):
    with pytest.raises(InvalidRequest):
        await read_logs(stage, tail=tail)


async def flood_with_reads(
    stage: LoggingService,
) -> tuple[list[asyncio.Task[dict[str, object]]], int]:
    """Start more concurrent requests for service logs than one team is allowed.

    Return the asyncio tasks of the requests that were not refused, and their number.
    """
    stage.nodes.gate.clear()
    team = [build_operator(f"d{number}", Role.DEPLOYER, team="red") for number in range(9)]
    reading = [
        asyncio.create_task(read_logs(stage, principal=user)) for user in team for _ in range(9)
    ]
    await asyncio.sleep(0.1)
    waiting = [task for task in reading if not task.done()]
    assert {type(task.exception()) for task in reading if task.done()} == {TooManyRequests}
    return waiting, len(waiting)


@pytest.mark.threat("T-74")
async def test_admin_can_read_logs_while_a_team_floods_the_manager_with_reads(
    stage: LoggingService,
) -> None:
    waiting, count = await flood_with_reads(stage)
    assert count == MAX_CONCURRENT - RESERVED
    admins = asyncio.create_task(read_logs(stage))
    await asyncio.sleep(0.1)
    assert not admins.done()
    stage.nodes.gate.set()
    assert list_log_texts(await admins)
    await asyncio.gather(*waiting)
    assert list_log_texts(await read_logs(stage, principal=DEPLOYER))


@pytest.mark.control("T-74", without="cluster/control/fair_slots.py::FairSlots")
async def test_one_teams_log_reads_would_lock_out_admins_without_a_per_team_limit(
    stage: LoggingService, monkeypatch: pytest.MonkeyPatch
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
    waiting, count = await flood_with_reads(stage)
    assert count == MAX_CONCURRENT
    with pytest.raises(TooManyRequests):
        await read_logs(stage)
    stage.nodes.gate.set()
    await asyncio.gather(*waiting)
