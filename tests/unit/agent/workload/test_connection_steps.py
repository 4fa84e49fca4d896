"""Drives one workload `Connection` step by step without a server, checking its output and state."""

import json
import math
import os
import select
import socket
from contextlib import ExitStack

import pytest
from structlog.testing import capture_logs

from strongroom.agent.host.bounded_log import BoundedLog
from strongroom.agent.workload.call import PROTOCOL_VERSION
from strongroom.agent.workload.connection import REQUEST_TIMEOUT_S, Connection, Endpoint
from strongroom.cluster.protocol.errors import ServiceNotFound
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.agent.workload.open_connections import build_request

LINE = json.dumps({"v": PROTOCOL_VERSION, "op": "get"}).encode() + b"\n"
VALUE = b"the value"


class Pair:
    """A server-side `Connection` and the client socket at its other end."""

    def __init__(self, *, value=VALUE, is_allowed=True, keep_alive=True):
        self.value, self.now_s = value, 100.0
        self.client, self.accepted = socket.socketpair()
        self.client.setblocking(False)
        peers = frozenset({os.geteuid() + (not is_allowed)})
        endpoint = Endpoint(
            BoundedLog(), peers, self.read_value, lambda *_: (200, self.read_value()), keep_alive
        )
        self.connection = Connection(self.accepted, endpoint, lambda: self.now_s)
        assert not self.accepted.getblocking()

    def read_value(self, _request=None):
        if self.value is None:
            raise ServiceNotFound
        return SecretBytes(self.value)

    def step(self, sent=b"", *, may_keep=True):
        self.now_s += 1
        if sent:
            self.client.sendall(sent)
        self.connection.advance(may_keep=may_keep)
        try:
            return self.client.recv(1 << 24)
        except BlockingIOError:
            return b""

    @property
    def left_s(self):
        return self.connection.deadline - self.now_s


@pytest.fixture
def connect():
    with ExitStack() as stack:

        def open_pair(**options):
            pair = Pair(**options)
            stack.enter_context(pair.client)
            stack.callback(pair.connection.close)
            return pair

        yield open_pair


@pytest.mark.parametrize("keep_alive", [False, True])
@pytest.mark.parametrize("sent", [LINE, build_request()], ids=["line", "http"])
async def test_only_an_allowed_uid_gets_a_secret_over_http_or_the_native_protocol(
    connect, sent, keep_alive
):
    allowed = connect(keep_alive=keep_alive)
    assert allowed.step(sent).endswith(VALUE)
    assert allowed.connection.is_finished == (sent == LINE or not keep_alive)
    other = connect(is_allowed=False, keep_alive=keep_alive)
    response = other.step(sent)
    assert VALUE not in response
    assert (b'"ok": false' if sent == LINE else b'{"errors":') in response
    assert other.connection.is_finished


@pytest.mark.parametrize("is_allowed", [False, True])
async def test_response_to_a_head_request_has_no_body(connect, is_allowed):
    assert connect(is_allowed=is_allowed).step(build_request(method="HEAD")).endswith(b"\r\n\r\n")


async def test_permission_denied_is_logged_but_service_not_found_is_not(connect):
    with capture_logs() as logged:
        connect(value=None).step(LINE)
        connect(is_allowed=False).step(LINE)
    assert [line["code"] for line in logged] == ["permission_denied"]


async def test_timeout_runs_from_the_start_of_each_request(connect):
    pair = connect()
    assert pair.left_s == REQUEST_TIMEOUT_S
    assert pair.connection.response_bytes == 0
    assert pair.step(build_request()[:5]) == b""
    assert pair.left_s == REQUEST_TIMEOUT_S - 1
    pair.step(build_request()[5:])
    pair.step(b"\r\n")
    assert pair.left_s == math.inf
    assert pair.connection.is_idle is True
    pair.step(build_request()[:5])
    assert pair.left_s == REQUEST_TIMEOUT_S
    assert pair.connection.is_idle is False
    pair.step(build_request()[5:] + build_request())
    assert pair.left_s == REQUEST_TIMEOUT_S
    assert pair.connection.awaited_events == select.EPOLLOUT
    assert pair.step(may_keep=False).endswith(VALUE)
    assert not pair.connection.is_finished
    pair.client.shutdown(socket.SHUT_WR)
    assert pair.step() == b""
    assert pair.connection.is_finished


async def test_response_counts_as_buffered_until_fully_sent(
    connect,
):
    pair = connect(value=bytes(1 << 23))
    received = len(pair.step(build_request()))
    size = pair.connection.response_bytes
    assert received < size
    while received < size:
        assert pair.connection.awaited_events == select.EPOLLOUT
        part = pair.step()
        assert part
        received += len(part)
    assert pair.connection.response_bytes == 0
    assert pair.connection.awaited_events == select.EPOLLIN


async def test_client_gets_eof_and_not_a_reset_if_the_agent_closes_with_input_unread(connect):
    pair = connect()
    assert pair.step(build_request() + b"x" * 6_000, may_keep=False).endswith(VALUE)
    pair.connection.close()
    assert pair.client.recv(1) == b""


async def test_connection_reuses_one_peer_pidfd_and_closes_it(connect):
    pair = connect()
    pair.step(build_request())
    peer = pair.connection.peer
    pair.step(build_request())
    assert pair.connection.peer is peer
    pair.connection.close()
    assert not os.path.lexists(f"/proc/self/fd/{peer.pidfd}")
