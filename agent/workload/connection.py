"""One connection to a local socket: reads a request, calls its handler, and sends the response.

Nothing here blocks or loops: `advance` does one step, and `agent.workload.server` decides whose
turn it is. No response is cached, so a withdrawal or a rotation holds for the next request. The
next request is read only after the last response has been sent.

A connection ends with the response to the last request that has arrived. If it stayed open, the
workers of a program that forks would inherit it, and read each other's responses. With
`Endpoint.keep_alive` it does stay open, and without a timeout, because some clients (Python's
`http.client`) fail on a connection that the server has closed.
"""

import json
import math
import select
import socket
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

from strongroom.agent.bounded_log import BoundedLog
from strongroom.agent.local_http import REQUEST_LIMIT
from strongroom.agent.workload.call import PROTOCOL_VERSION
from strongroom.agent.workload.peers import Peer, attested
from strongroom.agent.workload.requests import HttpRequest, RequestReader, starts_with_head
from strongroom.cluster.protocol.errors import ClusterError, ServiceNotFound
from strongroom.cluster.protocol.secret_bytes import SecretBytes

REQUEST_TIMEOUT_S = 5.0
"""The time that a client has to send a request and read the response."""
_READ_SIZE: Final = 4_096
"""The most bytes read in one step. It is small, to limit the parsing that a step does."""
_HTTP_HEAD: Final = (
    b"HTTP/1.1 %d \r\ncontent-type: application/json\r\ncontent-length: %d\r\n%b\r\n"
)
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
_BLANK_LINES: Final = b"\r\n"
"""The characters that are ignored between requests (RFC 9112 §2.2)."""
_NOTHING: Final = memoryview(b"")

RequestHandler = Callable[[Mapping[str, object]], SecretBytes]
"""Takes a decoded request and returns the body. Raises ClusterError to refuse it."""
HttpHandler = Callable[[str, str], tuple[int, SecretBytes]]
"""Takes an HTTP method and target, and returns a status and JSON."""


@dataclass(frozen=True, slots=True)
class Endpoint:
    """What the connections of one socket share. `peers`: the allowed uids; None: any."""

    log: BoundedLog
    peers: frozenset[int] | None
    handle: RequestHandler
    handle_http: HttpHandler | None
    keep_alive: bool
    """Whether an HTTP connection may wait for a request that has not arrived yet."""


class Connection:
    """An accepted connection. Its owner closes it once it `is_finished` or past its `deadline`."""

    def __init__(
        self, accepted: socket.socket, endpoint: Endpoint, now: Callable[[], float]
    ) -> None:
        accepted.setblocking(False)
        self._now = now
        self.descriptor = accepted.fileno()
        self.deadline = self._now() + REQUEST_TIMEOUT_S
        self.is_finished = False
        self.is_idle = False
        """Whether the connection is between a response and the next request's first byte."""
        self.peer: Peer | None = None
        """The connected process. It is set only if the connection stays open after a response."""
        self.response_bytes = 0
        """The size of the response that is not completely sent yet."""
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
        """The epoll event to wait for: writable if work is pending, else readable."""
        return select.EPOLLOUT if self._unsent or self._pipelined else select.EPOLLIN

    def advance(self, *, may_keep: bool) -> None:
        """Handle at most one request. `may_keep`: whether another connection may stay open.

        Raises OSError if the connection is broken.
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
        """Release the descriptors; what is not sent yet is lost."""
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
        status, content = handle(request.method, request.target)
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
        """Return the response that ends the connection."""
        if not isinstance(error, ServiceNotFound):  # `exec` polls for its service, and says so
            self._endpoint.log.info("local.refused", code=error.code)
        self._stays_open = False
        if not self._reader.is_http:
            return _line(ok=False, code=error.code, message=error.message)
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
