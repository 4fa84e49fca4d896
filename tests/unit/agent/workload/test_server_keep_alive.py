"""HTTP connections that stay open: framing, turns, limits, and the caller's identity."""

import asyncio
import contextlib
import http.client
import json
import resource
import socket
import subprocess
from pathlib import Path

import pytest

from strongroom.agent.workload import connection, server
from strongroom.agent.workload.call import call
from tests.harness.components.node import PYTHON
from tests.unit.agent.workload.open_connections import (
    BIG,
    BOTH_MODES,
    POOLED,
    get,
    keep_alive,
    run_loop,
    sockets,
)

__all__ = ["keep_alive", "sockets"]  # fixtures


def descriptors():
    return len(list(Path("/proc/self/fd").iterdir()))


@pytest.mark.threat("T-173")
async def test_open_connection_follows_rotation_withdrawal_and_removal(sockets):
    client = sockets.connect()
    assert await client.send(get()).response() == (200, "red", True)
    sockets.values["red"]["db"] = b"rotated"
    assert await client.send(get()).response() == (200, "rotated", True)
    del sockets.values["red"]["db"]
    assert await client.send(get()).response() == (404, None, True)
    await sockets.server.close("red")
    assert await client.has_ended()


@pytest.mark.parametrize(
    "sent",
    [
        get("db", "Connection: close"),
        get("db", "Connection: Keep-Alive, CLOSE"),
        get("db", "Connection: close", "Connection: other"),
        get(version="1.0"),
        get("db", "Connection: keep-alive", version="1.0"),
        get("db", "Transfer-Encoding: chunked", "Content-Length: 3") + b"0\r\n\r\n",
    ],
)
@BOTH_MODES
async def test_nothing_is_answered_after_a_last_request(sockets, sent):
    client = sockets.connect().send(sent + get("other"))
    assert await client.response() == (200, "red", False)
    assert await client.has_ended()


async def test_client_that_cannot_reconnect_outlasts_every_timeout(sockets, monkeypatch):
    poller = http.client.HTTPConnection("localhost")

    def poll():
        poller.request("GET", "/v1/secret/db")
        return json.load(poller.getresponse())["data"]["value"]

    with contextlib.closing(poller):
        poller.sock = sockets.connect().socket
        poller.sock.settimeout(20)
        assert await asyncio.to_thread(poll) == "red"
        monkeypatch.setattr(connection, "REQUEST_TIMEOUT_S", 0.0)
        assert await sockets.connect().has_ended()  # timeouts were checked
        assert await asyncio.to_thread(poll) == "red"


@pytest.mark.threat("T-173")
@pytest.mark.parametrize(("method", "status"), [("GET", 200), ("POST", 403), ("LIST", 404)])
@pytest.mark.parametrize("piece", [1, 10_000])
async def test_body_is_never_taken_for_a_request(sockets, method, status, piece):
    body = get("other")
    sent = get("db", f"Content-Length: {len(body)}", method=method) + body + get()
    client = sockets.connect()
    for start in range(0, len(sent), piece):
        client.send(sent[start : start + piece])
        await run_loop(2)
    assert (await client.response())[0] == status
    assert await client.response() == (200, "red", True)
    assert sockets.answered == [("red", "db")] * 2


@pytest.mark.threat("T-173")
@pytest.mark.parametrize(
    "sent",
    [
        get("db", "Content-Length: 0", "Content-Length: 5"),
        get("db", "Content-Length: +0"),
        get("db", "Content-Length : 5"),
        get("db", "Transfer-Encoding: identity"),
        get("db", "Content-Length: 70000") + b"x" * 70_000,
        b'{"v":1,"op":"ls"}\n',
    ],
    ids=range(6),
)
async def test_unclear_framing_ends_the_connection(sockets, sent):
    client = sockets.connect().send(get() + sent + get("other"))
    assert await client.response() == (200, "red", True)
    assert await client.response() == (400, None, False)
    assert await client.has_ended()


@BOTH_MODES
async def test_pipelined_requests_are_answered_in_order_after_the_input_ends(sockets):
    client = sockets.connect().send((get() + get("other")) * 100)
    client.socket.shutdown(socket.SHUT_WR)
    assert [(await client.response())[1] for _ in range(200)] == ["red", "other"] * 100
    assert await client.has_ended()


@pytest.mark.threat("T-174")
async def test_callers_beyond_every_limit_wait_and_are_answered(sockets):
    clients = [sockets.connect().send(POOLED) for _ in range(3 * server.MAX_CONNECTIONS)]
    responses = [await client.response() for client in clients]
    assert {response[:2] for response in responses} == {(200, "red")}
    kept = [client for client, response in zip(clients, responses, strict=True) if response[2]]
    assert len(kept) == server.MAX_PERSISTENT
    path = sockets.server.socket_path("red")
    assert await asyncio.to_thread(call, path, "get", "db") == b"red"
    assert {await client.send(POOLED).response() for client in kept} == {(200, "red", True)}
    kept[0].socket.close()
    await run_loop()
    assert await sockets.connect().send(POOLED).response() == (200, "red", True)


@pytest.mark.control("T-174", without="agent/workload/server.py::MAX_PERSISTENT")
async def test_idle_connections_lock_out_callers_without_their_limit(sockets, monkeypatch):
    async def is_answered_after_idle_ones(service):
        for _ in range(server.MAX_CONNECTIONS):
            await sockets.connect(service).send(POOLED).response()
        sockets.connect(service).send(get("other"))
        await run_loop()
        return (service, "other") in sockets.answered

    assert await is_answered_after_idle_ones("blue")
    monkeypatch.setattr(server, "MAX_PERSISTENT", server.MAX_CONNECTIONS)
    assert not await is_answered_after_idle_ones("red")


@pytest.mark.threat("T-16")
@pytest.mark.threat("T-174")
async def test_silent_connections_hold_only_their_own_socket_and_few_descriptors(sockets):
    before = descriptors()
    silent = [sockets.connect() for _ in range(2 * server.MAX_CONNECTIONS)]
    waiting = sockets.connect().send(get())
    await run_loop()
    assert descriptors() - before - len(sockets.clients) == server.MAX_CONNECTIONS + 1
    assert await sockets.connect("blue").send(get()).response() == (200, "blue", True)
    for client in silent:
        client.socket.close()
    assert await waiting.response() == (200, "red", True)


@pytest.mark.threat("T-174")
@pytest.mark.parametrize("sent", [b"", b"G", POOLED + b"GET /", POOLED * 1_000], ids=range(4))
async def test_slow_callers_give_their_place_to_waiting_ones(sockets, monkeypatch, sent):
    """They send nothing, a part of a request, or read no response."""
    monkeypatch.setattr(connection, "REQUEST_TIMEOUT_S", 0.1)
    monkeypatch.setattr(server, "MAX_CONNECTIONS", 1)
    sockets.connect().send(sent)
    assert await sockets.connect("red").send(get("other")).response() == (200, "other", True)


@pytest.mark.threat("T-174")
async def test_sockets_take_turns_and_so_do_the_connections_of_one(sockets, monkeypatch):
    monkeypatch.setattr(server, "TURN_S", 0.0)
    busy = [sockets.connect() for _ in range(20)]
    quiet, blue = sockets.connect(), sockets.connect("blue")
    for client in sockets.clients:
        await client.send(POOLED).response()
    sockets.answered.clear()
    for client in busy:
        client.send(POOLED * 30)
    quiet.send(get("other"))
    blue.send(POOLED)
    await quiet.response()
    assert sockets.answered.index(("blue", "db")) <= 1
    assert sockets.answered.index(("red", "other")) <= len(busy) + 1


@pytest.mark.threat("T-174")
async def test_unread_responses_are_bounded_and_postpone_the_others(sockets):
    clients = [sockets.connect().send(get("big")) for _ in range(20)]
    await run_loop()
    assert len(sockets.answered) == server.MAX_UNSENT_BYTES // len(BIG) + 1
    assert await sockets.connect("blue").send(get()).response() == (200, "blue", True)
    responses = await asyncio.gather(*(client.response() for client in clients))
    assert set(responses) == {(200, BIG.decode(), True)}


@pytest.mark.threat("T-174")
async def test_agent_that_is_short_of_descriptors_keeps_no_connection_and_recovers(sockets):
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    await sockets.server.close("red")
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (descriptors() + 5, hard))
        await sockets.open("red")
        client = sockets.connect().send(POOLED)
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
        await run_loop()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert sockets.answered == []
    assert await client.response() == (200, "red", False)


_CONNECT = (
    "import socket, sys\n"
    "socket.socket(fileno=int(sys.argv[1])).connect(sys.argv[2])\n"
    "print(flush=True); sys.stdin.read()"
)


@contextlib.contextmanager
def opened_by_another_process(sockets):
    """Yield a client whose connection a process opened that ends with the block."""
    client = sockets.connect()
    client.socket.close()
    client.socket = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    shared, path = client.socket.fileno(), sockets.server.socket_path("red")
    command = [PYTHON, "-IS", "-c", _CONNECT, str(shared), str(path)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, pass_fds=[shared], stdin=pipe, stdout=pipe) as opener:
        opener.stdout.readline()
        yield client


@pytest.mark.threat("T-173")
async def test_request_that_is_queued_when_the_opener_ends_is_refused(sockets):
    with opened_by_another_process(sockets) as client:
        await client.send(POOLED).response()
        client.send(POOLED)
    assert await client.response() == (403, None, False)


@pytest.mark.threat("T-173")
@pytest.mark.control("T-173", without="agent/workload/peers.py::attested")
async def test_connection_outlives_its_opener_without_attestation(sockets, monkeypatch):
    def anybody(_socket, _allowed):
        return contextlib.nullcontext(connection.Peer(0, 0, 0, None))

    with opened_by_another_process(sockets) as client:
        assert await client.send(POOLED).response() == (200, "red", True)
    assert await client.has_ended()
    monkeypatch.setattr(connection, "attested", anybody)
    with opened_by_another_process(sockets) as client:
        await client.send(POOLED).response()
    assert await client.send(POOLED).response() == (200, "red", True)


@pytest.mark.threat("T-174")
async def test_kept_connections_leave_no_descriptor(sockets):
    before = descriptors()
    for _ in range(10):
        await sockets.connect().send(POOLED).response()
    for client in sockets.clients:
        client.socket.close()
    async with asyncio.timeout(20):
        while descriptors() > before:  # noqa: ASYNC110  # nothing signals it
            await asyncio.sleep(0.01)
