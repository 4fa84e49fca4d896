"""Helpers for serving HTTP/1.1 (RFC 9112) on a local socket with the h11 library."""

import asyncio
from dataclasses import dataclass
from typing import Final

import h11

REQUEST_LIMIT: Final = 64 * 1024
_READ_SIZE: Final = 16 * 1024


@dataclass(frozen=True, slots=True)
class Request:
    """A parsed HTTP request. `target` is the URL's path and query string."""

    method: str
    target: str
    body: bytes


def server_side() -> h11.Connection:
    """Return a new h11 state machine for the server's side of one connection."""
    return h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_LIMIT)


async def read_request(reader: asyncio.StreamReader, http: h11.Connection) -> Request:
    """Return the next request. Raises h11.ProtocolError."""
    method, target, body = "", "", b""
    while True:
        event = http.next_event()
        if event is h11.NEED_DATA:
            http.receive_data(await reader.read(_READ_SIZE))
        elif isinstance(event, h11.Request):
            method, target = event.method.decode("ascii"), event.target.decode("ascii")
        elif isinstance(event, h11.Data):
            body += event.data
            if len(body) > REQUEST_LIMIT:
                raise h11.RemoteProtocolError("the request is too long")
        elif isinstance(event, h11.EndOfMessage):
            return Request(method, target, body)
        else:
            raise h11.RemoteProtocolError("the connection ended")


def encoded_response(http: h11.Connection, status: int, content_type: str, content: bytes) -> bytes:
    """Return the bytes of an HTTP response with the header `Connection: close`."""
    headers = [
        ("content-type", content_type),
        ("content-length", str(len(content))),
        ("connection", "close"),
    ]
    head = http.send(h11.Response(status_code=status, headers=headers)) or b""
    try:
        return head + (http.send(h11.Data(data=content)) or b"")
    except h11.LocalProtocolError:  # the response to HEAD has no body
        return head
