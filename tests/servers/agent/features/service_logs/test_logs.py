"""What a node answers when a manager asks for lines: from real keepers' sockets."""

import asyncio
import math
import socket
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from msgspec.structs import replace

from strongroom.agent.features.service_logs import logs as service_logs
from strongroom.agent.features.service_logs.logs import KEEPERS, MAX_CONCURRENT
from strongroom.agent.programs.log_keeper import WITHHELD
from strongroom.agent.workload.call import short_address
from strongroom.cluster.dispatcher import log_calls
from strongroom.cluster.protocol.wire import (
    LOG_BYTES,
    LOG_LINES,
    LogChunk,
    LogRequest,
)
from tests.servers.agent.features.service_logs.keepers import (
    MUTE,
    OTHER,
    PATIENCE_S,
    WEB,
    Node,
    keeper,
    line,
    running,
    said,
)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with running(tmp_path) as made:
        yield made


async def test_lines_of_all_its_programs_in_the_order_they_came(node: Node) -> None:
    now = node.now()
    with (
        keeper(node.logs_dir / "1.sock", line(now - 3, "a"), line(now - 1, "c")),
        keeper(node.logs_dir / "2.sock", line(now - 2, "b"), line(now + 9, "later")),
    ):
        chunk = await node.ask()
        assert said(chunk) == ["a", "b", "c"]
        assert chunk.cursor_s == now
        assert chunk.error == ""
        assert said(await node.ask(tail=2)) == ["b", "c"]
        assert said(await node.ask(tail=0)) == []
        node.clock.advance(10)
        assert said(await node.ask(after_s=chunk.cursor_s)) == ["later"]


@pytest.mark.threat("T-54")
@pytest.mark.parametrize("service_id", [MUTE, "unknown", "../x"])
async def test_only_a_service_in_place_that_keeps_a_log_is_answered_for(
    node: Node, service_id: str
) -> None:
    """Whatever lies in the directory: the assignment decides."""
    with keeper(node.logs_dir / "1.sock", line(node.now() - 1, "a")):
        chunk = await node.ask(service_id)
        assert chunk.lines == ()
        assert chunk.error == "service_not_found"
        assert said(await node.ask()) == ["a"]


@pytest.mark.threat("T-54")
async def test_keepers_of_an_earlier_service_of_the_name_are_not_asked(node: Node) -> None:
    for name in ("web", "v" * 26):
        (node.logs_dir.parent / name).mkdir()
    with (
        keeper(node.logs_dir.parent / "web/1.sock", line(node.now() - 1, "others")),
        keeper(node.logs_dir.parent / ("v" * 26) / "1.sock", line(node.now() - 1, "others")),
        keeper(node.logs_dir / "1.sock", line(node.now() - 1, "a")),
    ):
        assert said(await node.ask()) == ["a"]


@pytest.mark.threat("T-54")
async def test_values_that_came_after_they_were_printed_are_taken_out(node: Node) -> None:
    """A keeper knows what was in the files then; here those in them now are looked for."""
    with keeper(node.logs_dir / "1.sock", line(node.now() - 1, "it is hunter22")):
        assert said(await node.ask()) == ["it is [redacted]"]


@pytest.mark.threat("T-54")
async def test_without_the_files_nothing_is_told(node: Node) -> None:
    with keeper(node.logs_dir / "1.sock", line(node.now() - 1, "it is hunter22")):
        (node.mount / "..data").unlink()
        assert said(await node.ask()) == [WITHHELD.decode()]


async def test_a_chunk_is_bounded_and_the_rest_is_behind_its_cursor(node: Node) -> None:
    start = node.now() - 100
    lines = [line(start + number / 1e3, f"{number} ".ljust(500, "x")) for number in range(600)]
    with keeper(node.logs_dir / "1.sock", *lines):
        last = await node.ask(tail=600)
        assert said(last)[-1].startswith("599 ")
        assert sum(map(len, said(last))) <= LOG_BYTES
        seen: list[str] = []
        cursor_s = start - 1
        while (chunk := await node.ask(tail=LOG_LINES, after_s=cursor_s)).lines:
            assert sum(map(len, said(chunk))) <= LOG_BYTES
            seen += said(chunk)
            cursor_s = chunk.cursor_s
        assert seen == [one.text for one in lines]


async def test_no_more_lines_than_were_asked_for_and_none_is_missed(node: Node) -> None:
    lines = [line(node.now() - 10 + number / 100, str(number)) for number in range(25)]
    with keeper(node.logs_dir / "1.sock", *lines):
        seen: list[str] = []
        cursor_s = node.now() - 11
        for _ in range(3):
            chunk = await node.ask(tail=10, after_s=cursor_s)
            seen, cursor_s = seen + said(chunk), chunk.cursor_s
        assert seen == [str(number) for number in range(25)]


async def test_what_no_keeper_answers_on_is_passed_over(node: Node) -> None:
    with socket.socket(socket.AF_UNIX) as dead, short_address(node.logs_dir / "1.sock") as address:
        dead.bind(address)
    (node.logs_dir / "other").touch()
    with (
        keeper(node.logs_dir / "2.sock", raw=b"[{]"),
        keeper(node.logs_dir / "3.sock", raw=b'[{"at_s": "x"}]'),
        keeper(node.logs_dir / "4.sock", line(node.now() - 1, "a")),
    ):
        assert said(await node.ask()) == ["a"]
    assert not (node.logs_dir / "1.sock").exists()


async def test_a_keeper_that_does_not_answer_takes_its_time_and_no_more(node: Node) -> None:
    path = node.logs_dir / "1.sock"
    with socket.socket(socket.AF_UNIX) as mute, short_address(path) as address:
        mute.bind(address)
        mute.listen()
        assert service_logs._fetch_from_keeper(path, 0.0, LogRequest(5, WEB, 10), 0.01) is None
    assert service_logs.KEEPER_S < service_logs.READ_S < log_calls.RESPONSE_TIMEOUT_S
    assert path.exists()


@pytest.mark.parametrize("size", [0, 3])
async def test_a_follower_is_not_led_past_what_a_keeper_did_not_tell(node: Node, size: int) -> None:
    """Who begins is shown what the others have."""
    cursor_s = node.now() - 5
    with (
        keeper(node.logs_dir / "1.sock", line(node.now() - 1, "a")),
        keeper(node.logs_dir / "2.sock", raw=b"[]", size=size),
    ):
        assert said(await node.ask()) == ["a"]
        chunk = await node.ask(after_s=cursor_s)
        if size > len(b"[]"):
            assert chunk == LogChunk(5, (), cursor_s, "unavailable")
        else:
            assert said(chunk) == ["a"]
    node.clock.advance(1)
    with keeper(node.logs_dir / "3.sock", line(node.now() - 1, "b")):
        assert said(await node.ask(after_s=cursor_s)) == ["b"]
    assert list(node.logs_dir.iterdir()) == [node.logs_dir / "3.sock"]


async def test_keepers_that_were_not_asked_hold_a_follower(node: Node) -> None:
    node.clock.step_s = service_logs.READ_S
    with keeper(node.logs_dir / "1.sock", line(node.now() - 1, "a")):
        chunk = await node.ask(after_s=1.0)
        assert chunk.lines == ()
        assert chunk.cursor_s == 1.0
        assert chunk.error == "unavailable"


async def test_all_keepers_together_have_a_time_too(node: Node) -> None:
    """Time passes with each that is asked; those left over are not asked any more."""
    asked = math.ceil(service_logs.READ_S) - 1
    with ExitStack() as stack:
        for number in range(KEEPERS):
            path = node.logs_dir / f"{number}.sock"
            stack.enter_context(keeper(path, line(node.now() - 1, str(number))))
        node.clock.step_s = 1.0
        assert len(said(await node.ask())) == asked < KEEPERS
        assert len(service_logs._list_sockets(node.logs_dir)) == KEEPERS


async def test_what_cannot_be_taken_away_stays_and_harms_nothing(node: Node) -> None:
    """It refuses as a dead keeper's socket does."""
    (node.logs_dir / "1.sock").mkdir()
    with keeper(node.logs_dir / "2.sock", line(node.now() - 1, "a")):
        assert said(await node.ask()) == ["a"]


async def test_a_flood_for_one_service_leaves_the_others_alone(node: Node) -> None:
    with keeper(node.logs_dir / "1.sock", line(node.now() - 1, "a")):
        for _ in range(MAX_CONCURRENT + 3):
            node.logs.handle_request(3, LogRequest(5, WEB, 10))
        node.logs.handle_request(3, LogRequest(6, OTHER, 10))
        async with asyncio.timeout(PATIENCE_S):
            chunks = [(await node.sent.get())[1] for _ in range(MAX_CONCURRENT + 4)]
    assert [chunk.error for chunk in chunks if chunk.number == 6] == [""]
    assert len([chunk for chunk in chunks if chunk.error]) >= 3
    assert not node.logs._reading


@pytest.mark.threat("T-59")
async def test_services_whose_keepers_are_slow_hold_up_no_other(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ten of them, whose programs write faster than anybody reads."""
    monkeypatch.setattr(service_logs, "KEEPER_S", PATIENCE_S)
    monkeypatch.setattr(service_logs, "READ_S", PATIENCE_S)
    slow = [letter * 26 for letter in "abcdefghij"]
    with ExitStack() as stack:
        for service_id in slow:
            service = replace(node.logs._table.mounted[WEB], service_id=service_id)
            node.logs._table.mounted[service_id] = service
            (node.logs_dir.parent / service_id).mkdir()
            mute = stack.enter_context(socket.socket(socket.AF_UNIX))
            with short_address(node.logs_dir.parent / service_id / "1.sock") as address:
                mute.bind(address)
            mute.listen()
            node.logs.handle_request(3, LogRequest(5, service_id, 10))
        node.logs.handle_request(3, LogRequest(6, OTHER, 10))
        async with asyncio.timeout(PATIENCE_S):
            _, chunk = await node.sent.get()
        assert chunk.number == 6
        assert chunk.error == ""


async def test_a_flood_of_requests_is_told_to_come_back(node: Node) -> None:
    with keeper(node.logs_dir / "1.sock", line(node.now() - 1, "a")):
        for _ in range(MAX_CONCURRENT + 3):
            node.logs.handle_request(3, LogRequest(5, WEB, 10))
        async with asyncio.timeout(PATIENCE_S):
            chunks = [(await node.sent.get())[1] for _ in range(MAX_CONCURRENT + 3)]
    refused = [chunk for chunk in chunks if chunk.error]
    assert len(refused) >= 3
    assert {chunk.error for chunk in refused} == {"too_many_requests"}
    assert [said(chunk) for chunk in chunks if not chunk.error]
