"""Parses the bytes from a local socket into JSON-line or HTTP requests, without doing I/O.

HTTP has two parsers. httptools handles the common case: a GET that arrives in one read and has no
body. Everything else goes to h11.

Neither parser is enough alone. h11 nearly doubles the cost of a read (docs/design/dependencies.md).
httptools rejects Vault's LIST method, and lines that end without CR.

A request's body is read completely and discarded, so that it is never mistaken for the next
request. Source: RFC 9112.
"""

import json
import re
from collections.abc import Mapping
from typing import Final, NamedTuple

import h11
import httptools

from strongroom.agent.host.local_http import REQUEST_LIMIT, server_side
from strongroom.agent.workload.call import MAX_LINE_BYTES, PROTOCOL_VERSION
from strongroom.cluster.protocol.errors import MalformedMessage
from strongroom.cluster.protocol.vault_requests import Headers

_HTTP_START: Final = re.compile(rb"[\w-]+ ")
_HEAD_END: Final = b"\r\n\r\n"
_ANY_HEAD_END: Final = re.compile(rb"\n\r?\n")


class HttpRequest(NamedTuple):
    """A complete request, without its body."""

    method: str
    target: str
    headers: Headers
    persistent: bool
    """Whether another request may follow on the connection."""
    rest: bytes
    """The bytes that were received after the end of this request."""


class RequestReader:
    """Parses the bytes received on one connection into requests.

    A client speaks either HTTP or JSON lines. The reader detects the protocol from the first bytes.
    If `allows_http` is false, all input is parsed as JSON.
    """

    def __init__(self, *, allows_http: bool) -> None:
        self.is_http = False
        self._allows_http = allows_http
        self._line = b""
        self._partial: _AnyRequest | None = None

    def feed(self, received: bytes) -> HttpRequest | Mapping[str, object] | None:
        """Parse the next bytes from the client; return a request once it is complete, or None.

        Pass empty bytes at the end of input. An `HttpRequest` has any surplus bytes in its `rest`
        field. Pass those to the next call. Raises MalformedMessage for invalid input.
        """
        if not self.is_http:
            line = self._line + received
            if not (self._allows_http and _HTTP_START.match(line)):
                self._line = line
                first, newline, _ = line[: MAX_LINE_BYTES + 1].partition(b"\n")
                is_over = newline or not received or len(line) > MAX_LINE_BYTES
                return decode_line(first + newline) if is_over else None
            self.is_http, self._line, received = True, b"", line
        if self._partial is None:
            if plain := _PlainGet().parse(received):
                return plain
            self._partial = _AnyRequest()
        try:
            request = self._partial.feed(received)
        except h11.ProtocolError:
            raise MalformedMessage("the request is not valid HTTP") from None
        if request is not None:
            self._partial = None
        return request

    def take_expectation(self) -> bool:
        """Return whether the client is waiting for a `100 Continue` response.

        A client asks for that response with the `Expect` header (RFC 9110 §10.1.1). This call
        clears the expectation, so the result is True at most once per request.
        """
        return self._partial is not None and self._partial.take_expectation()


def starts_with_head(received: bytes) -> bool:
    """Return whether `received` starts with an HTTP request whose headers are complete."""
    return bool(_HTTP_START.match(received) and _ANY_HEAD_END.search(received))


def decode_line(line: bytes) -> Mapping[str, object]:
    """Decode a request that consists of one line of JSON. Raises MalformedMessage."""
    try:
        request = json.loads(line) if line.endswith(b"\n") else None
    except ValueError, RecursionError:
        raise MalformedMessage from None
    if not isinstance(request, dict) or request.get("v") != PROTOCOL_VERSION:
        raise MalformedMessage(f"this agent speaks version {PROTOCOL_VERSION} of the protocol")
    return request


class _PlainGet:
    """Parses a GET without a body. httptools calls the methods that begin with `on_`."""

    def __init__(self) -> None:
        self._target = b""
        self._headers: list[tuple[bytes, bytes]] = []

    def parse(self, received: bytes) -> HttpRequest | None:
        """Return the simple GET at the start of `received`, or None if h11 must parse the data."""
        head, end, rest = received.partition(_HEAD_END)
        if not (end and head.startswith(b"GET /") and head.isascii()):
            return None
        try:
            httptools.HttpRequestParser(self).feed_data(head + end)
        except httptools.HttpParserError, httptools.HttpParserUpgrade:
            return None
        fields = dict(self._headers)
        if (
            not head.startswith(b"GET %b HTTP/1.1\r\n" % self._target)
            or len(fields) != len(self._headers)
            or b"host" not in fields
            or b"transfer-encoding" in fields
            or fields.get(b"content-length", b"0") != b"0"
        ):
            return None
        return _describe(b"GET", self._target, b"1.1", fields, rest)

    def on_url(self, url: bytes) -> None:
        self._target = url

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers.append((name.lower(), value.strip(b" \t")))


class _AnyRequest:
    """Parses one HTTP request incrementally, using the h11 library."""

    def __init__(self) -> None:
        self._http = server_side()
        self._head: HttpRequest | None = None
        self._body_bytes = 0

    def feed(self, received: bytes) -> HttpRequest | None:
        """Return the request once it is complete. Raises h11.ProtocolError."""
        self._http.receive_data(received)
        while (event := self._http.next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.Request):
                fields: dict[bytes, bytes] = {}
                for name, value in event.headers:
                    fields[name] = fields[name] + b"," + value if name in fields else value
                self._head = _describe(event.method, event.target, event.http_version, fields, b"")
                is_too_long = int(fields.get(b"content-length", 0)) > REQUEST_LIMIT
                if is_too_long and self._http.they_are_waiting_for_100_continue:
                    raise h11.RemoteProtocolError("the request is too long")
            elif isinstance(event, h11.Data):
                self._body_bytes += len(event.data)
                if self._body_bytes > REQUEST_LIMIT:
                    raise h11.RemoteProtocolError("the request is too long")
            elif isinstance(event, h11.EndOfMessage) and self._head is not None:
                return self._head._replace(rest=self._http.trailing_data[0])
            else:
                raise h11.RemoteProtocolError("the connection ended")
        return None

    def take_expectation(self) -> bool:
        """Return whether the client waits for `100 Continue`, and mark that response as sent."""
        is_waiting = self._http.they_are_waiting_for_100_continue
        if is_waiting:
            self._http.send(h11.InformationalResponse(status_code=100, headers=[]))
        return is_waiting


def _describe(
    method: bytes, target: bytes, version: bytes, fields: Mapping[bytes, bytes], rest: bytes
) -> HttpRequest:
    connection = fields.get(b"connection", b"").lower()
    # A proxy in front of the socket may disagree on where a chunked body ends (RFC 9112 §6.1).
    persistent = (
        version == b"1.1" and b"close" not in connection and b"transfer-encoding" not in fields
    )
    return HttpRequest(method.decode(), target.decode(), fields.items(), persistent, rest)
