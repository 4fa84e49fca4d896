"""Tests when the workload socket closes an HTTP connection, and `Expect: 100-continue`."""

import asyncio
import subprocess

import pytest

from strongroom.agent.workload import connection, server
from tests.harness.components.node import PYTHON
from tests.unit.agent.workload.open_connections import (  # noqa: F401  # a fixture
    BOTH_MODES,
    POOLED,
    build_request,
    run_loop,
    sockets,
)

# ruff: noqa: F811  # the imported fixture is a parameter

# The child's request comes first, and the parent is the first to read a response.
FORKING = """
import http.client, json, os, socket, sys
class Client(http.client.HTTPConnection):
    def connect(self):
        self.sock = socket.socket(socket.AF_UNIX)
        self.sock.connect(sys.argv[1])
client = Client("localhost")
client.request("GET", "/v1/secret/db")
client.getresponse().read()
if os.fork() == 0:
    client.request("GET", "/v1/secret/other")
    os._exit(0)
os.wait()
client.request("GET", "/v1/secret/db")
print(json.load(client.getresponse())["data"]["value"], end="")
"""


@pytest.fixture
def keep_alive():
    return False


@pytest.mark.threat("T-173")
@pytest.mark.control("T-173", without="agent/workload/connection.py::_expects_another_request")
async def test_forked_client_does_not_receive_a_secret_requested_by_another_process(
    sockets, monkeypatch
):
    """The agent closes each used connection, so processes cannot share one after a fork."""
    command = [PYTHON, "-IS", "-c", FORKING, sockets.server.socket_path("red")]
    assert await asyncio.to_thread(subprocess.check_output, command, timeout=60) == b"red"
    monkeypatch.setattr(connection.Connection, "_expects_another_request", lambda _self: True)
    assert await asyncio.to_thread(subprocess.check_output, command, timeout=60) == b"other"


@pytest.mark.parametrize(
    "sent",
    [
        build_request(),
        POOLED,
        build_request("db", "Connection: keep-alive"),
        build_request().replace(b"\r", b""),
        build_request() + b"\r\n" * 5_000,
        build_request() + b"\0",
        build_request() + build_request()[:-2],
    ],
    ids=["plain", "library", "keep-alive", "no CR", "blank lines", "C string", "half a request"],
)
async def test_connection_with_a_single_request_is_closed_after_the_response(sockets, sent):
    client = sockets.connect().send(sent)
    assert await client.response() == (200, "red", False)
    assert await client.has_ended()


@pytest.mark.parametrize("size", [100, 4_094, 4_096, 4_097, 10_000])
@pytest.mark.parametrize("gap", [b"", b"\r\n"])
async def test_pipelined_requests_are_served_across_read_boundaries(sockets, size, gap):
    padded = build_request("db", "X: " + "x" * (size - len(build_request("db", "X: "))))
    client = sockets.connect().send(gap.join([padded, padded, build_request("other")]))
    responses = [await client.response() for _ in range(3)]
    assert responses == [(200, "red", True), (200, "red", True), (200, "other", False)]
    assert await client.has_ended()


@pytest.mark.threat("T-174")
async def test_clients_beyond_connection_limit_are_all_served(sockets):
    clients = [sockets.connect() for _ in range(server.MAX_CONNECTIONS + 64)]
    await run_loop()
    responses = await asyncio.gather(*(client.send(POOLED).response() for client in clients))
    assert set(responses) == {(200, "red", False)}


@BOTH_MODES
@pytest.mark.parametrize("earlier", [0, 1])
async def test_expect_header_gets_exactly_one_100_continue(sockets, keep_alive, earlier):
    head = build_request("db", "Expect: 100-Continue", "Content-Length: 2")
    client = sockets.connect().send(build_request() * earlier + head)
    for _ in range(earlier):
        assert await client.response() == (200, "red", True)
    assert (client.received or await client.receive_more()) == b"HTTP/1.1 100 Continue\r\n\r\n"
    client.received = b""
    client.send(b"\n")
    await run_loop()
    assert await client.send(b"\n").response() == (200, "red", keep_alive)


async def test_http_1_0_request_gets_no_100_continue(sockets):
    client = sockets.connect()
    client.send(build_request("db", "Expect: 100-continue", "Content-Length: 2", version="1.0"))
    await run_loop()
    assert await client.send(b"{}").response() == (200, "red", False)


async def test_body_that_is_too_long_is_refused_before_it_is_sent(sockets):
    client = sockets.connect().send(
        build_request("db", "Expect: 100-continue", "Content-Length: 70000")
    )
    assert await client.response() == (400, None, False)
