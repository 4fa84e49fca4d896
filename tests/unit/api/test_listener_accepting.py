"""The accept loop limits pending TLS handshakes per address and in total."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

import pytest

from strongroom.cluster.api.listener import AcceptLoop, HandshakeLimits, address_key
from strongroom.cluster.pki import tls
from strongroom.cluster.protocol.identity import Kind
from tests.harness.components.authority import ClusterAuthority
from tests.harness.polling import poll_until

pytestmark = pytest.mark.threat("T-46")


class Greeting(asyncio.Protocol):
    """A server protocol that sends `hello` to each client after the TLS handshake, and then closes
    the connection.
    """

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        transport.write(b"hello")
        transport.close()


@contextlib.asynccontextmanager
async def run_accept_loop(
    limits: HandshakeLimits,
) -> AsyncIterator[tuple[AcceptLoop, int, ClusterAuthority]]:
    authority = ClusterAuthority()
    manager = authority.issue(Kind.MANAGER)
    context = tls.server_context(manager.chain_pem, manager.key_pem, None)
    with socket.create_server(("127.0.0.1", 0)) as bound:
        loop = AcceptLoop(bound, context, Greeting, limits)
        loop.start(100)
        try:
            yield loop, bound.getsockname()[1], authority
        finally:
            loop.close()
            await loop.wait_closed()


async def connect_silently(port: int, source: str) -> asyncio.StreamReader:
    """Open a TCP connection from the address `source`, without starting a TLS handshake."""
    reader, _writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(source, 0))
    _OPEN_WRITERS.append(_writer)
    return reader


_OPEN_WRITERS: list[asyncio.StreamWriter] = []


@pytest.fixture(autouse=True)
async def connection_cleanup() -> AsyncIterator[None]:
    """Close the connections that the test left open."""
    yield
    for writer in _OPEN_WRITERS:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()
    _OPEN_WRITERS.clear()


async def read_greeting(port: int, authority: ClusterAuthority, source: str = "127.0.0.9") -> bytes:
    """Complete a TLS handshake and return the server's greeting, or no bytes if refused."""
    context = tls.client_context(authority.control_der)
    try:
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=context, local_addr=(source, 0)
        )
    except OSError:
        return b""
    _OPEN_WRITERS.append(writer)
    async with asyncio.timeout(30):
        return await reader.read()


async def is_closed_by_server(reader: asyncio.StreamReader) -> bool:
    """Return whether the server closes this connection within 2 s. Its TLS handshake timeout is 5
    s, so that timeout is not mistaken for a refusal.
    """
    try:
        async with asyncio.timeout(2):
            return await reader.read() == b""
    except ConnectionError:
        return True
    except TimeoutError:
        return False


async def test_address_at_its_handshake_limit_is_refused_but_others_are_served() -> None:
    async with run_accept_loop(HandshakeLimits(per_address=3, together=100)) as (
        loop,
        port,
        authority,
    ):
        held = [await connect_silently(port, "127.0.0.2") for _ in range(3)]
        assert await is_closed_by_server(await connect_silently(port, "127.0.0.2"))
        assert loop.refused == 1
        assert await read_greeting(port, authority) == b"hello"
        assert not await is_closed_by_server(held[0])


async def test_full_listener_drops_the_oldest_handshake_of_the_busiest_address() -> None:
    async with run_accept_loop(HandshakeLimits(per_address=3, together=4)) as (
        loop,
        port,
        authority,
    ):
        first = [await connect_silently(port, "127.0.0.2") for _ in range(3)]
        await connect_silently(port, "127.0.0.3")
        assert await read_greeting(port, authority) == b"hello"
        assert await is_closed_by_server(first[0]), "the oldest of the busiest went"
        assert loop.refused == 1


async def test_full_listener_refuses_new_connections_from_the_busiest_addresses():
    async with run_accept_loop(HandshakeLimits(per_address=2, together=2)) as (
        loop,
        port,
        _authority,
    ):
        held = [await connect_silently(port, f"127.0.0.{number}") for number in (2, 3)]
        assert await is_closed_by_server(await connect_silently(port, "127.0.0.2"))
        assert loop.refused == 1
        assert not await is_closed_by_server(held[0])


async def test_finished_handshakes_do_not_count_against_the_limit() -> None:
    async with run_accept_loop(HandshakeLimits(per_address=1, together=1)) as (
        loop,
        port,
        authority,
    ):
        for _ in range(5):
            assert await read_greeting(port, authority) == b"hello"
        assert loop.refused == 0
        garbage, writer = await asyncio.open_connection("127.0.0.1", port)
        _OPEN_WRITERS.append(writer)
        writer.write(b"GET / HTTP/1.1\r\n\r\n")
        await garbage.read()
        await poll_until(lambda: loop._together == 0)
        assert loop._unfinished == {}


async def test_closing_the_accept_loop_closes_its_socket_and_pending_handshakes() -> None:
    async with run_accept_loop(HandshakeLimits()) as (loop, port, _authority):
        reader = await connect_silently(port, "127.0.0.2")
        await poll_until(lambda: loop._together == 1)
        loop.close()
        await loop.wait_closed()
        assert await is_closed_by_server(reader)
        await poll_until(lambda: loop._together == 0)
        assert loop._bound.fileno() == -1


def test_ipv6_addresses_of_one_network_count_as_one_address() -> None:
    first, other = (address_key((f"2001:db8::{number}", 1, 0, 0)) for number in (1, 2))
    assert first == other
    assert address_key(("2001:db8:0:1::1", 1, 0, 0)) != first
    assert address_key(("10.0.0.1", 5)) == "10.0.0.1"
    assert address_key("") == "local"


@pytest.mark.control("T-46", without="cluster/api/listener.py::AcceptLoop")
async def test_handshake_limit_stops_one_address_from_opening_many_silent_connections() -> None:
    async def fourth_is_closed(limits: HandshakeLimits) -> bool:
        async with run_accept_loop(limits) as (_loop, port, _authority):
            for _ in range(3):
                await connect_silently(port, "127.0.0.2")
            return await is_closed_by_server(await connect_silently(port, "127.0.0.2"))

    assert await fourth_is_closed(HandshakeLimits(per_address=3, together=100))
    assert not await fourth_is_closed(HandshakeLimits(per_address=10**6, together=10**6))
