"""`OneWrite` sends a response's headers and body in one write, without delaying either."""

import asyncio
from typing import cast

import pytest

from strongroom.cluster.api import listener
from strongroom.cluster.api.listener import OneWrite


class FakeTransport:
    """A transport that records each write separately."""

    def __init__(self) -> None:
        self.pieces: list[bytes] = []
        self.closed = False

    def write(self, data: bytes) -> None:
        assert not self.closed
        self.pieces.append(data)

    def close(self) -> None:
        self.closed = True

    def is_closing(self) -> bool:
        return self.closed


@pytest.fixture
def transport() -> FakeTransport:
    return FakeTransport()


@pytest.fixture
async def writer(transport: FakeTransport) -> OneWrite:
    return OneWrite(cast("asyncio.Transport", transport), asyncio.get_running_loop())


async def test_headers_and_body_are_sent_in_one_write(
    writer: OneWrite, transport: FakeTransport
) -> None:
    writer.write(b"head")
    writer.write(b"body")
    assert transport.pieces == [b"headbody"]
    await asyncio.sleep(0)
    assert transport.pieces == [b"headbody"]


async def test_headers_are_sent_alone_if_the_body_is_late(
    writer: OneWrite, transport: FakeTransport
) -> None:
    writer.write(b"head")
    assert transport.pieces == []
    await asyncio.sleep(0)
    assert transport.pieces == [b"head"]
    writer.write(b"chunk")
    writer.write(b"last")
    assert transport.pieces == [b"head", b"chunk", b"last"]


async def test_close_flushes_buffered_headers(writer: OneWrite, transport: FakeTransport) -> None:
    writer.write(b"head")
    writer.close()
    await asyncio.sleep(0)
    assert transport.pieces == [b"head"]
    assert transport.closed is True
    assert writer.is_closing()


async def test_buffered_headers_are_not_written_to_a_closed_transport(
    writer: OneWrite, transport: FakeTransport
) -> None:
    writer.write(b"head")
    transport.close()
    await asyncio.sleep(0)
    assert transport.pieces == []


async def test_empty_body_flushes_the_headers(writer: OneWrite, transport: FakeTransport) -> None:
    writer.write(b"head")
    writer.write(b"")
    assert transport.pieces == [b"head"]


async def test_a_large_body_is_not_copied(writer: OneWrite, transport: FakeTransport) -> None:
    body = bytes(listener.JOINED_BYTES + 1)
    writer.write(b"head")
    writer.write(body)
    assert transport.pieces == [b"head", body]
    assert transport.pieces[1] is body
