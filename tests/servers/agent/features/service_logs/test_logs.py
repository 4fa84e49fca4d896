"""Tests how the agent collects its programs' output when a manager requests a service's logs."""

import asyncio
import math
import socket
import threading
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
    TIMEOUT_S,
    WEB,
    Node,
    build_line,
    list_texts,
    run_log_service,
    serve_fake_keeper,
)


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with run_log_service(tmp_path) as made:
        yield made


async def test_log_lines_of_all_programs_are_merged_in_time_order(node: Node) -> None:
    now = node.now()
    with (
        serve_fake_keeper(
            node.logs_dir / "1.sock", build_line(now - 3, "a"), build_line(now - 1, "c")
        ),
        serve_fake_keeper(
            node.logs_dir / "2.sock", build_line(now - 2, "b"), build_line(now + 9, "later")
        ),
    ):
        chunk = await node.request_logs()
        assert list_texts(chunk) == ["a", "b", "c"]
        assert chunk.cursor_s == now
        assert chunk.error == ""
        assert list_texts(await node.request_logs(tail=2)) == ["b", "c"]
        assert list_texts(await node.request_logs(tail=0)) == []
        node.clock.advance(10)
        assert list_texts(await node.request_logs(after_s=chunk.cursor_s)) == ["later"]


@pytest.mark.threat("T-54")
@pytest.mark.parametrize("service_id", [MUTE, "unknown", "../x"])
async def test_agent_serves_logs_only_for_services_on_its_node_that_have_logging_enabled(
    node: Node, service_id: str
) -> None:
    """The agent reads a program's log from a Unix socket, which can outlast the service or its
    `--logs` setting. So the existence of that socket must not be enough for the log to be served.
    """
    with serve_fake_keeper(node.logs_dir / "1.sock", build_line(node.now() - 1, "a")):
        chunk = await node.request_logs(service_id)
        assert chunk.lines == ()
        assert chunk.error == "service_not_found"
        assert list_texts(await node.request_logs()) == ["a"]


@pytest.mark.threat("T-54")
async def test_service_logs_omit_lines_of_a_removed_service_that_had_the_same_name(node: Node):
    for name in ("web", "v" * 26):
        (node.logs_dir.parent / name).mkdir()
    with (
        serve_fake_keeper(
            node.logs_dir.parent / "web/1.sock", build_line(node.now() - 1, "others")
        ),
        serve_fake_keeper(
            node.logs_dir.parent / ("v" * 26) / "1.sock", build_line(node.now() - 1, "others")
        ),
        serve_fake_keeper(node.logs_dir / "1.sock", build_line(node.now() - 1, "a")),
    ):
        assert list_texts(await node.request_logs()) == ["a"]


@pytest.mark.threat("T-54")
async def test_value_that_was_logged_before_it_was_delivered_as_a_secret_is_redacted(node: Node):
    """A value that is not yet a secret when it is logged is stored unredacted. The agent therefore
    redacts each line again when the log is read, or `service logs` would reveal the value.
    """
    with serve_fake_keeper(node.logs_dir / "1.sock", build_line(node.now() - 1, "it is hunter22")):
        assert list_texts(await node.request_logs()) == ["it is [redacted]"]


@pytest.mark.threat("T-54")
async def test_log_lines_are_withheld_when_the_secret_files_needed_to_redact_them_are_gone(
    node: Node,
):
    with serve_fake_keeper(node.logs_dir / "1.sock", build_line(node.now() - 1, "it is hunter22")):
        (node.mount / "..data").unlink()
        assert list_texts(await node.request_logs()) == [WITHHELD.decode()]


async def test_log_chunk_is_limited_in_size_and_cursor_fetches_the_rest(node: Node) -> None:
    start = node.now() - 100
    lines = [
        build_line(start + number / 1e3, f"{number} ".ljust(500, "x")) for number in range(600)
    ]
    with serve_fake_keeper(node.logs_dir / "1.sock", *lines):
        last = await node.request_logs(tail=600)
        assert list_texts(last)[-1].startswith("599 ")
        assert sum(map(len, list_texts(last))) <= LOG_BYTES
        seen: list[str] = []
        cursor_s = start - 1
        while (chunk := await node.request_logs(tail=LOG_LINES, after_s=cursor_s)).lines:
            assert sum(map(len, list_texts(chunk))) <= LOG_BYTES
            seen += list_texts(chunk)
            cursor_s = chunk.cursor_s
        assert seen == [entry.text for entry in lines]


async def test_paging_through_logs_returns_every_line_once(node: Node) -> None:
    lines = [build_line(node.now() - 10 + number / 100, str(number)) for number in range(25)]
    with serve_fake_keeper(node.logs_dir / "1.sock", *lines):
        seen: list[str] = []
        cursor_s = node.now() - 11
        for _ in range(3):
            chunk = await node.request_logs(tail=10, after_s=cursor_s)
            seen, cursor_s = seen + list_texts(chunk), chunk.cursor_s
        assert seen == [str(number) for number in range(25)]


async def test_log_sockets_that_are_dead_or_send_malformed_responses_are_skipped(node: Node):
    with socket.socket(socket.AF_UNIX) as dead, short_address(node.logs_dir / "1.sock") as address:
        dead.bind(address)
    (node.logs_dir / "other").touch()
    with (
        serve_fake_keeper(node.logs_dir / "2.sock", raw=b"[{]"),
        serve_fake_keeper(node.logs_dir / "3.sock", raw=b'[{"at_s": "x"}]'),
        serve_fake_keeper(node.logs_dir / "4.sock", build_line(node.now() - 1, "a")),
    ):
        assert list_texts(await node.request_logs()) == ["a"]
    assert not (node.logs_dir / "1.sock").exists()


async def test_unresponsive_log_socket_times_out_but_is_not_deleted(node: Node) -> None:
    path = node.logs_dir / "1.sock"
    with socket.socket(socket.AF_UNIX) as mute, short_address(path) as address:
        mute.bind(address)
        mute.listen()
        assert service_logs._fetch_from_keeper(path, 0.0, LogRequest(5, WEB, 10), 0.01) is None
    assert service_logs.KEEPER_S < service_logs.READ_S < log_calls.RESPONSE_TIMEOUT_S
    assert path.exists()


@pytest.mark.parametrize("size", [0, 3])
async def test_log_cursor_does_not_advance_after_truncated_response_from_a_log_socket(
    node: Node, size: int
):
    """A client that follows a log sends a cursor, which marks how far it has read. If the cursor
    moved on although one program's response was cut short, that program's lines would be lost.

    A request without a cursor still returns the lines of the service's other programs.
    """
    cursor_s = node.now() - 5
    with (
        serve_fake_keeper(node.logs_dir / "1.sock", build_line(node.now() - 1, "a")),
        serve_fake_keeper(node.logs_dir / "2.sock", raw=b"[]", size=size),
    ):
        assert list_texts(await node.request_logs()) == ["a"]
        chunk = await node.request_logs(after_s=cursor_s)
        if size > len(b"[]"):
            assert chunk == LogChunk(5, (), cursor_s, "unavailable")
        else:
            assert list_texts(chunk) == ["a"]
    node.clock.advance(1)
    with serve_fake_keeper(node.logs_dir / "3.sock", build_line(node.now() - 1, "b")):
        assert list_texts(await node.request_logs(after_s=cursor_s)) == ["b"]
    assert list(node.logs_dir.iterdir()) == [node.logs_dir / "3.sock"]


async def test_log_cursor_does_not_advance_if_a_timeout_leaves_some_log_sockets_unread(node: Node):
    node.clock.step_s = service_logs.READ_S
    with serve_fake_keeper(node.logs_dir / "1.sock", build_line(node.now() - 1, "a")):
        chunk = await node.request_logs(after_s=1.0)
        assert chunk.lines == ()
        assert chunk.cursor_s == 1.0
        assert chunk.error == "unavailable"


async def test_remaining_log_sockets_are_skipped_once_the_read_deadline_has_passed(node: Node):
    queried = math.ceil(service_logs.READ_S) - 1
    with ExitStack() as stack:
        for number in range(KEEPERS):
            path = node.logs_dir / f"{number}.sock"
            stack.enter_context(serve_fake_keeper(path, build_line(node.now() - 1, str(number))))
        node.clock.step_s = 1.0
        assert len(list_texts(await node.request_logs())) == queried < KEEPERS
        assert len(service_logs._list_sockets(node.logs_dir)) == KEEPERS


async def test_directory_named_like_a_log_socket_does_not_break_reading_of_logs(node: Node) -> None:
    """The agent unlinks log sockets that refuse connections. Unlinking a directory raises an error,
    which must not stop the agent from reading the other sockets.
    """
    (node.logs_dir / "1.sock").mkdir()
    with serve_fake_keeper(node.logs_dir / "2.sock", build_line(node.now() - 1, "a")):
        assert list_texts(await node.request_logs()) == ["a"]


async def request_at_once(node: Node, *requests: LogRequest) -> None:
    """Start `requests` while all reading threads are busy, so that they overlap."""
    have_begun = threading.Event()
    for _ in range(service_logs.READERS):
        node.logs._readers.submit(have_begun.wait, TIMEOUT_S)
    for request in requests:
        node.logs.handle_request(3, request)
    await asyncio.sleep(0)
    have_begun.set()


async def test_flood_of_log_requests_for_one_service_does_not_block_logs_of_another(node: Node):
    with serve_fake_keeper(node.logs_dir / "1.sock", build_line(node.now() - 1, "a")):
        flood = [LogRequest(5, WEB, 10)] * (MAX_CONCURRENT + 3)
        await request_at_once(node, *flood, LogRequest(6, OTHER, 10))
        async with asyncio.timeout(TIMEOUT_S):
            chunks = [(await node.sent.get())[1] for _ in range(MAX_CONCURRENT + 4)]
    assert [chunk.error for chunk in chunks if chunk.number == 6] == [""]
    assert len([chunk for chunk in chunks if chunk.error]) == 3
    assert not node.logs._reading


@pytest.mark.threat("T-59")
async def test_unresponsive_log_sockets_do_not_delay_logs_of_another_service(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The agent reads each program's log from a socket, which can stop responding if the program
    floods its log. If other requests had to wait for it, one service could block the logs of all.
    """
    monkeypatch.setattr(service_logs, "KEEPER_S", TIMEOUT_S)
    monkeypatch.setattr(service_logs, "READ_S", TIMEOUT_S)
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
        async with asyncio.timeout(TIMEOUT_S):
            _, chunk = await node.sent.get()
        assert chunk.number == 6
        assert chunk.error == ""


async def test_excess_log_requests_fail_with_too_many_requests(node: Node) -> None:
    with serve_fake_keeper(node.logs_dir / "1.sock", build_line(node.now() - 1, "a")):
        await request_at_once(node, *[LogRequest(5, WEB, 10)] * (MAX_CONCURRENT + 3))
        async with asyncio.timeout(TIMEOUT_S):
            chunks = [(await node.sent.get())[1] for _ in range(MAX_CONCURRENT + 3)]
    refused = [chunk for chunk in chunks if chunk.error]
    assert len(refused) == 3
    assert {chunk.error for chunk in refused} == {"too_many_requests"}
    assert [list_texts(chunk) for chunk in chunks if not chunk.error]
