"""Serves one connection to a local socket: reads requests and sends the responses.

Nothing here blocks or loops. `advance` does one step, and `agent.workload.server` decides which
connection advances next. Responses are not cached, so the next request already sees a rotated or
withdrawn secret. A request is read only after the previous response has been sent.

By default, the connection is closed as soon as all its requests have been served. Otherwise the
workers of a forking program would inherit it, and read each other's responses.

With `Endpoint.keep_alive`, the connection stays open. It has no idle timeout, because clients such
as Python's `http.client` fail if the server has closed their connection.
"""

import json
import math
import select
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

from strongroom.agent.host.bounded_log import BoundedLog
from strongroom.agent.host.local_http import REQUEST_LIMIT
from strongroom.agent.workload.call import PROTOCOL_VERSION
from strongroom.agent.workload.peers import Peer, attested
from strongroom.agent.workload.requests import HttpRequest, RequestReader, starts_with_head
from strongroom.cluster.protocol.errors import ClusterError, ServiceNotFound
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.protocol.vault_requests import Headers

REQUEST_TIMEOUT_S = 5.0
"""The time that a client has to send a request and read the response."""
_READ_SIZE: Final = 4_096
"""The maximum size of one socket read. It is small so that parsing never takes long."""
_HTTP_HEAD: Final = (
    b"HTTP/1.1 %d \r\ncontent-type: application/json\r\ncontent-length: %d\r\n%b\r\n"
)
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_BLANK_LINES: Final = b"\r\n"
"""The characters that are ignored between requests (RFC 9112 §2.2)."""
_NOTHING: Final = memoryview(b"")

RequestHandler = Callable[[Mapping[str, object]], SecretBytes]
"""A function that takes a decoded request and returns the response body.

It raises ClusterError to refuse the request.
"""
HttpHandler = Callable[[str, str, Headers], tuple[int, SecretBytes]]
"""A function that takes an HTTP method, path and headers, and returns a status and a JSON body."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The request handlers and settings shared by all connections to one socket.

    `peers` is the set of uids that may connect, or None to allow every uid.
    """

    log: BoundedLog
    peers: frozenset[int] | None
    handle: RequestHandler
    handle_http: HttpHandler | None
    keep_alive: bool
    """Whether an idle HTTP connection stays open for further requests."""


class Connection:
    """A client's connection to one of the agent's unix sockets.

    The server must close the connection when `is_finished` is true or `deadline` has passed.
    """

    def __init__(
        self, accepted: socket.socket, endpoint: Endpoint, now: Callable[[], float]
    ) -> None:
        accepted.setblocking(False)
        self._now = now
        self.descriptor = accepted.fileno()
        self.deadline = self._now() + REQUEST_TIMEOUT_S
        self.is_finished = False
        self.is_idle = False
        """Whether a response has been sent and the next request has not begun yet."""
        self.peer: Peer | None = None
        """The client's process, stored once the connection is persistent; otherwise None."""
        self.response_bytes = 0
        """The total size of the response that is being sent, or 0 if there is none."""
        self._socket = accepted
        self._endpoint = endpoint
        self._reader = RequestReader(allows_http=endpoint.handle_http is not None)
        self._resources = ExitStack()
        self._pipelined = b""
        self._unsent = _NOTHING
        self._stays_open = False
        """Whether the connection stays open after the present response."""

    @property
    def awaited_events(self) -> int:
        """The epoll event that the server must wait for before it calls `advance` again.

        It is EPOLLOUT while the server owes the client a response, and EPOLLIN otherwise.
        """
        return select.EPOLLOUT if self._unsent or self._pipelined else select.EPOLLIN

    def advance(self, *, may_keep: bool) -> None:
        """Read, handle and respond to at most one request, without blocking.

        `may_keep` is true if the server has room to leave one more connection open after its
        response. Raises OSError if the connection is broken.
        """
        try:
            if not self._unsent:
                self._receive(may_keep=may_keep)
            if self._unsent:
                self._send()
        except BlockingIOError:
            return

    def restart_timeout(self) -> None:
        """Move the deadline to `REQUEST_TIMEOUT_S` from now."""
        self.deadline = self._now() + REQUEST_TIMEOUT_S

    def close(self) -> None:
        """Close the connection, and discard any unsent part of the response."""
        self._unsent = _NOTHING
        self._resources.close()
        self._socket.close()

    def _receive(self, *, may_keep: bool) -> None:
        received, self._pipelined = self._pipelined or self._socket.recv(_READ_SIZE), b""
        if self.is_idle:
            self.is_finished = not received
            received = received.lstrip(_BLANK_LINES)
            if not received:
                return
            self.is_idle = False
            self.restart_timeout()
        request = None
        try:
            request = self._reader.feed(received)
            if request is None:
                response = _CONTINUE if self._reader.take_expectation() else b""
            elif isinstance(request, HttpRequest):
                response = self._handle_http(request, may_keep=may_keep)
            else:
                with attested(self._socket, self._endpoint.peers):
                    body = self._endpoint.handle(request)
                response = _line(ok=True, size=len(body)) + body.reveal()
        except ClusterError as error:
            response = self._refuse(error, request)
        self._unsent, self.response_bytes = memoryview(response), len(response)

    def _handle_http(self, request: HttpRequest, *, may_keep: bool) -> bytes:
        handle = self._endpoint.handle_http
        assert handle is not None  # noqa: S101  # else the reader does not allow HTTP
        self._pipelined = request.rest.lstrip(_BLANK_LINES)
        self._stays_open = (
            request.persistent
            and (may_keep or self.peer is not None)
            and self._expects_another_request()
        )
        if self.peer is not None:
            self.peer.require_running()
        elif self._stays_open:
            self.peer = self._resources.enter_context(attested(self._socket, self._endpoint.peers))
        else:
            with attested(self._socket, self._endpoint.peers):
                pass
        status, content = handle(request.method, request.target, request.headers)
        head = self._http_head(status, len(content))
        return head if request.method == "HEAD" else head + content.reveal()

    def _expects_another_request(self) -> bool:
        if self._endpoint.keep_alive or starts_with_head(self._pipelined):
            return True
        received = self._pipelined + self._peek(REQUEST_LIMIT)
        return starts_with_head(received.lstrip(_BLANK_LINES))

    def _peek(self, size: int) -> bytes:
        try:
            return self._socket.recv(size, socket.MSG_PEEK)
        except OSError:
            return b""

    def _refuse(self, error: ClusterError, request: object) -> bytes:
        """Build the error response to `request`, as HTTP or as a line of JSON.

        The connection will be closed after this response has been sent.
        """
        if not isinstance(error, ServiceNotFound):  # `exec` polls for its service, and says so
            self._endpoint.log.info("local.refused", code=error.code)
        self._stays_open = False
        if not self._reader.is_http:
            reason = {"reason": error.reason.value} if error.reason else {}
            return _line(ok=False, code=error.code, message=error.message, **reason)
        content = json.dumps({"errors": [error.message]}).encode()
        head = self._http_head(error.status, len(content))
        is_head = isinstance(request, HttpRequest) and request.method == "HEAD"
        return head if is_head else head + content

    def _http_head(self, status: int, size: int) -> bytes:
        closing = b"" if self._stays_open else b"connection: close\r\n"
        return _HTTP_HEAD % (status, size, closing)

    def _send(self) -> None:
        self._unsent = self._unsent[self._socket.send(self._unsent) :]
        if self._unsent:
            return
        was_interim = self._unsent.obj is _CONTINUE
        self._unsent, self.response_bytes = _NOTHING, 0  # an empty view would retain the value
        if was_interim:
            return
        if not self._stays_open:
            self.is_finished = True
            if self._peek(1):  # closing with unread input would reset the connection
                self._socket.recv(4 * REQUEST_LIMIT)
        elif self._pipelined:
            self.restart_timeout()
        else:
            self.is_idle = True
            self.deadline = math.inf


def _line(**fields: object) -> bytes:
    return json.dumps({"v": PROTOCOL_VERSION, **fields}).encode() + b"\n"
