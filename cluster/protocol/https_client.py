"""A small blocking HTTPS client, used by commands, by joining machines and by hooks.

Each call connects to the first server that responds, using the caller's TLS context. A manager is
recognised by the SPIFFE id in its certificate, not by its host name. The client sends one request,
reads the response within size and time limits, and closes the connection, unless the caller passes
an `IdleConnection` for its next request. The client never retries a request that may have arrived.
That is left to the caller, which must reuse the request id. Every command loads this module, so it
avoids slow imports such as `http.client` and `logging`.

Responses are parsed by llhttp, through httptools. That parser is strict: it rejects folded headers,
line endings other than CRLF, and messages with both Content-Length and Transfer-Encoding. Error
messages never contain received data, which may be a secret. Source: RFC 9112; httptools.
"""

import re
import select
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager

from httptools import HttpParserError, HttpParserUpgrade, HttpResponseParser

from strongroom.cluster.protocol import certificate_dates, errors
from strongroom.cluster.protocol.addresses import short_address
from strongroom.cluster.protocol.handshakes import Handshakes
from strongroom.cluster.protocol.identity import manager_identity

LOCKED_ADVICE = (
    "a manager is locked after every start: run `strongroom unlock` as root on its machine; "
    "otherwise check that it runs, and its address"
)

CONNECT_TIMEOUT_S = 5.0
"""The timeout for connecting to one manager, including the TLS handshake."""
HEAD_START_S = 2.0
"""The head start that each manager gets before the client also tries the next manager."""
IDLE_LIMIT = 32 * 1024
"""The maximum number of consecutive response bytes that are not part of the body.

Without it, a server could send headers, trailers or chunk framing forever.
"""

_TARGET = re.compile(r"[!-~]+")
_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_VALUE = re.compile(r"(?:[!-~](?:[\t -~]*[!-~])?)?")
_FINAL = 200
"""The lowest status of a final HTTP response. Lower statuses (1xx) are informational."""
RESPONSE_LIMIT = 8 * 1024 * 1024
"""The maximum size in bytes of a response body that is read into memory as a whole."""
LINE_LIMIT = 1024 * 1024
_READ_SIZE = 65_536
_SAFE_METHODS = frozenset({"GET", "HEAD"})
CERTIFICATE_REFUSED = (
    "the manager does not accept this certificate (expired, revoked or of another cluster); "
    "enrol or join again"
)


class Deadline:
    """The time limit for the socket operations of one request.

    If `monotonic_s` is None, `timeout_s` applies to each operation separately. To limit their total
    time instead, pass a clock function as `monotonic_s`.
    """

    def __init__(self, timeout_s: float, monotonic_s: Callable[[], float] | None) -> None:
        self._timeout_s = timeout_s
        self._monotonic_s = monotonic_s
        self._end_s = monotonic_s() + timeout_s if monotonic_s is not None else 0.0

    def left_s(self) -> float:
        """Return the timeout for the next socket operation, or raise TimeoutError if expired."""
        if self._monotonic_s is None:
            return self._timeout_s
        left_s = self._end_s - self._monotonic_s()
        if left_s <= 0:
            raise TimeoutError("the time limit has passed")
        return left_s


class IdleConnection:
    """Holds a connection between two requests. Its owner must call `close` after the last one."""

    def __init__(self) -> None:
        self._socket: socket.socket | None = None
        self._opened_with: tuple[str, ssl.SSLContext | None] | None = None

    def hold(
        self, connection: socket.socket, endpoint: str, context: ssl.SSLContext | None
    ) -> None:
        """Take over `connection`, whose last response has been read to its end."""
        self.close()
        self._socket, self._opened_with = connection, (endpoint, context)

    def take(
        self, endpoints: Sequence[str], context: ssl.SSLContext | None
    ) -> tuple[socket.socket, str] | None:
        """Hand back the connection and its endpoint, or return None if a new one is needed.

        After a failover, the first of `endpoints` is another server. After a renewal, `context` has
        another certificate.
        """
        connection = self._socket
        if connection is None:
            return None
        poll = select.poll()
        poll.register(connection, select.POLLIN)
        # Between two requests, a server sends nothing but the end of the connection.
        if not endpoints or self._opened_with != (endpoints[0], context) or poll.poll(0):
            self.close()
            return None
        self._socket = None
        return connection, endpoints[0]

    def close(self) -> None:
        """Close the connection, if there is one."""
        if self._socket is not None:
            self._socket.close()
            self._socket = None


def connect_any(
    endpoints: Sequence[str],
    context: ssl.SSLContext | None,
    trust_domain: str | None,
    wait: Deadline,
) -> tuple[socket.socket, str]:
    """Connect to the first reachable endpoint; return the socket and the Host header's value.

    If `trust_domain` is given, a TLS server must have a manager's certificate of that cluster. Any
    other trusted certificate, such as a node's, indicates an attack. The function then raises
    PermissionDenied, and tries no further endpoint.
    """
    connection, endpoint = _connect_first(endpoints, context, wait)
    if not isinstance(connection, ssl.SSLSocket):
        return connection, "localhost"
    try:
        if trust_domain is not None:
            manager_identity(connection.getpeercert(), trust_domain)
    except errors.ClusterError:
        connection.close()
        raise
    return connection, endpoint


def cause_of(error: errors.ClusterError) -> str:
    """Return the message of a connection error, without the parts about managers.

    This module's messages assume that the server is a manager. Use this function when it is not,
    for example in a hook.
    """
    if isinstance(error, errors.Unreachable):
        return error.causes
    return error.problem.replace("the manager", "it")


def _connect_first(
    endpoints: Sequence[str], context: ssl.SSLContext | None, wait: Deadline
) -> tuple[socket.socket, str]:
    with closing(Handshakes()) as handshakes:
        for endpoint in endpoints:
            try:
                if endpoint.startswith("unix:"):
                    return _connect_locally(endpoint.removeprefix("unix:"), wait), endpoint
                if context is None:
                    raise errors.InvalidRequest(
                        "a connection to a manager needs TLS; give a TLS context"
                    )
                handshakes.start(endpoint, context, min(wait.left_s(), CONNECT_TIMEOUT_S))
            except OSError as failed:
                handshakes.failures[endpoint] = failed
            if connected := handshakes.wait(HEAD_START_S, endpoint):
                return connected
        if connected := handshakes.wait(float("inf")):
            return connected
    failures, is_untrusted, is_out_of_time = [], False, False
    for endpoint in endpoints:
        failure = handshakes.failures[endpoint]
        failures.append(f"{endpoint}: {_describe_failure(failure)}")
        is_untrusted = is_untrusted or isinstance(failure, ssl.SSLCertVerificationError)
        # Only the servers that are no managers, such as hooks, are known by their host names.
        if context and not context.check_hostname and certificate_dates.is_out_of_time(failure):
            failures[-1] += f": {certificate_dates.fetch_dates(endpoint, context)}"
            is_out_of_time = True
    error = errors.Unreachable(
        "; ".join(failures) or "no address given",
        certificate_dates.CLOCK_ADVICE if is_out_of_time else LOCKED_ADVICE,
        is_untrusted=is_untrusted,
        is_out_of_time=is_out_of_time,
    )
    if any(map(is_misconfigured, handshakes.failures.values())):
        error.reason = errors.Reason.MISCONFIGURED
    raise error


def is_misconfigured(error: OSError) -> bool:
    """Return whether a connection failed because of TLS or of a name that does not exist."""
    if isinstance(error, socket.gaierror):
        return error.errno == socket.EAI_NONAME
    return isinstance(error, ssl.SSLError)


def _connect_locally(path: str, wait: Deadline) -> socket.socket:
    local = socket.socket(socket.AF_UNIX)
    try:
        local.settimeout(wait.left_s())
        with short_address(path) as address:
            local.connect(address)
    except OSError:
        local.close()
        raise
    return local


def _describe_failure(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"its certificate does not verify ({error.verify_message})"
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return error.strerror or "connection failed"


class BrokenResponse(Exception):  # noqa: N818  # callers turn it into a ClusterError
    """The data from the server is not valid HTTP, or ends before the response is complete."""


def request_bytes(
    method: str,
    target: str,
    headers: Sequence[tuple[str, str]],
    body: bytes | None,
    *,
    keep_alive: bool = False,
) -> bytes:
    """Serialise an HTTP/1.1 request, adding `Connection` and `Content-Length`.

    Raises InvalidRequest for a path or header that could inject other headers.
    """
    connection = "keep-alive" if keep_alive else "close"
    headers = [*headers, ("connection", connection), ("content-length", str(len(body or b"")))]
    if _TARGET.fullmatch(target) is None or not all(
        _NAME.fullmatch(name) and _VALUE.fullmatch(value) for name, value in headers
    ):
        raise errors.InvalidRequest("the request has a malformed path or header")
    lines = [f"{method} {target} HTTP/1.1", *(f"{name}: {value}" for name, value in headers)]
    return "\r\n".join([*lines, "", ""]).encode("ascii") + (body or b"")


class ResponseParser:
    """An incremental parser for one HTTP response. The `on_*` methods are httptools callbacks."""

    def __init__(self, method: str) -> None:
        self.status = 0
        """The HTTP status, or 0 until all headers have arrived."""
        self.headers: dict[str, str] = {}
        """The response's headers, by lower-case name."""
        self.done = False
        self.keeps_alive = False
        """Whether the response's headers allow another request on its connection."""
        self._has_no_body = method == "HEAD"
        self._content: list[bytes] = []
        self._idle = 0
        self._parser = HttpResponseParser(self)

    def feed(self, data: bytes) -> list[bytes]:
        """Parse the received `data`, and return the chunks of the response body found in it.

        Empty `data` means that the connection was closed. Raises BrokenResponse if the response is
        invalid or incomplete.
        """
        if not data:
            self._end()
            return []
        self._idle += len(data)
        try:
            self._parser.feed_data(data)
        except HttpParserError, HttpParserUpgrade:
            # Data after a complete response is ignored.
            if not self.done:
                raise BrokenResponse from None
        if self._idle > IDLE_LIMIT and not self.done:
            raise BrokenResponse
        content, self._content = self._content, []
        return content

    def on_header(self, name: bytes, value: bytes) -> None:
        """Store a response header in `headers`. HTTP trailers are ignored."""
        if not self.status:
            self.headers[name.decode("latin-1").lower()] = value.decode("latin-1").strip(" \t")

    def on_headers_complete(self) -> None:
        """Store the response's status, or discard the headers of a 1xx interim response."""
        if self.done:
            return
        status = self._parser.get_status_code()
        if status < _FINAL:
            self.headers = {}
            return
        self.status = status
        self.keeps_alive = self._parser.should_keep_alive()
        self.done = self._has_no_body
        self._idle = 0

    def on_body(self, content: bytes) -> None:
        """Buffer a chunk of the response body for `feed` to return."""
        if not self.done:
            self._content.append(content)
            self._idle = 0

    def on_message_complete(self) -> None:
        """Mark the response as complete, unless it was a 1xx interim response."""
        self.done = self.done or bool(self.status)

    def _end(self) -> None:
        """Handle the closing of the connection; raise BrokenResponse if the response is cut off.

        A body without Content-Length or Transfer-Encoding is complete when the connection closes.
        """
        if not self.done and (
            not self.status or self.headers.keys() & {"content-length", "transfer-encoding"}
        ):
            raise BrokenResponse
        self.done = True


class Response:
    """A complete response: `status`, `headers` (lower-case names) and `body`."""

    __slots__ = ("body", "headers", "status")

    def __init__(self, status: int, headers: Mapping[str, str], body: bytes) -> None:
        self.status = status
        self.headers = headers
        self.body = body

    def __repr__(self) -> str:
        return f"Response(status={self.status}, body=<{len(self.body)} bytes>)"


class LineStream:
    """A response whose body is read as it arrives.

    The body can be read only once, with `chunks()`, `lines()` or `read()`.
    """

    __slots__ = ("_chunks", "headers", "status")

    def __init__(self, status: int, headers: Mapping[str, str], chunks: Iterator[bytes]) -> None:
        self.status = status
        self.headers = headers
        self._chunks = chunks

    def chunks(self) -> Iterator[bytes]:
        """Return an iterator over the response body, in chunks of arbitrary size."""
        return self._chunks

    def lines(self) -> Iterator[bytes]:
        """Yield each line of the response body as it arrives, without the newline."""
        rest = b""
        for chunk in self._chunks:
            *lines, rest = (rest + chunk).split(b"\n")
            yield from lines
            if len(rest) > LINE_LIMIT:
                raise errors.PayloadTooLarge("a line of the manager's answer is too long")
        if rest:
            yield rest

    def read(self) -> bytes:
        """Return the whole response body; raise PayloadTooLarge if it exceeds `RESPONSE_LIMIT`."""
        body = bytearray()
        for chunk in self._chunks:
            body += chunk
            if len(body) > RESPONSE_LIMIT:
                raise errors.PayloadTooLarge("the manager's answer is too large")
        return bytes(body)


def request(
    endpoints: Sequence[str],
    method: str,
    path: str,
    *,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    context: ssl.SSLContext | None = None,
    trust_domain: str | None = None,
    timeout_s: float = 30.0,
    monotonic_s: Callable[[], float] | None = None,
    on_connect: Callable[[str], None] | None = None,
    idle: IdleConnection | None = None,
) -> Response:
    """Send an HTTP request and return the complete response.

    See `stream_lines` for the arguments and exceptions.
    """
    with stream_lines(
        endpoints,
        method,
        path,
        body=body,
        headers=headers,
        context=context,
        trust_domain=trust_domain,
        timeout_s=timeout_s,
        monotonic_s=monotonic_s,
        on_connect=on_connect,
        idle=idle,
    ) as response:
        return Response(response.status, response.headers, response.read())


@contextmanager
def stream_lines(
    endpoints: Sequence[str],
    method: str,
    path: str,
    *,
    body: bytes | None = None,
    headers: Mapping[str, str] | None = None,
    context: ssl.SSLContext | None = None,
    trust_domain: str | None = None,
    timeout_s: float = 30.0,
    monotonic_s: Callable[[], float] | None = None,
    on_connect: Callable[[str], None] | None = None,
    idle: IdleConnection | None = None,
) -> Iterator[LineStream]:
    """Return a context manager that sends an HTTP request and yields the streamed response.

    An endpoint of the form `host:port` needs the TLS `context`. The form `unix:/path` is for the
    admin socket, which has no TLS. `on_connect` is called with the `host:port` that gets the
    request. `idle` supplies the previous request's connection, and receives this one's.

    With `trust_domain`, the server must be a manager of that cluster. Without it, only `context`
    checks the server, so you must verify the response in another way.

    `timeout_s` limits each socket operation. To limit the whole request, also pass a clock function
    as `monotonic_s`.

    The exceptions include:

    - Unavailable: no endpoint responds.
    - PermissionDenied: the server is not a manager.
    - Unauthenticated: every responding server refuses the client's certificate.
    - OutcomeUnknown: the connection is lost during a request other than GET or HEAD.
    """
    wait = Deadline(timeout_s, monotonic_s)
    reused = idle.take(endpoints, context) if idle is not None else None
    connection, host = reused or connect_any(endpoints, context, trust_domain, wait)
    while True:
        with ExitStack() as at_end:
            at_end.callback(connection.close)
            if on_connect is not None:
                on_connect(host)
            exchange = _Exchange(
                connection, wait, safe=method in _SAFE_METHODS, keep_alive=idle is not None
            )
            try:
                exchange.send(method, path, [*{"host": host, **(headers or {})}.items()], body)
                status, response_headers = exchange.read_head()
            except errors.ClusterError:
                if not (
                    exchange.ended_without_response and context and _is_refused(host, context, wait)
                ):
                    raise
            else:
                yield LineStream(status, response_headers, exchange.chunks())
                if idle is not None and exchange.allows_next_request:
                    idle.hold(connection, host, context)
                    at_end.pop_all()
                return
        # A manager with a wrong clock refuses a certificate that the others accept.
        endpoints = [other for other in endpoints if other != host]
        try:
            connection, host = connect_any(endpoints, context, trust_domain, wait)
        except errors.Unavailable:
            raise errors.Unauthenticated(
                CERTIFICATE_REFUSED, reason=errors.Reason.HANDSHAKE_REFUSED
            ) from None


def exchange_over(
    connection: socket.socket,
    method: str,
    path: str,
    headers: Mapping[str, str],
    body: bytes | None,
    wait: Deadline,
) -> LineStream:
    """Send an HTTP request over the open `connection`, and return the streamed response.

    `wait` sets the timeout for sending and receiving. The calling code must close `connection`.
    """
    exchange = _Exchange(connection, wait, safe=method in _SAFE_METHODS)
    exchange.send(method, path, [*headers.items()], body)
    return LineStream(*exchange.read_head(), exchange.chunks())


def _is_refused(endpoint: str, context: ssl.SSLContext, wait: Deadline) -> bool:
    """Return whether the server at `endpoint` seems to reject the client's certificate.

    In TLS 1.3, the client finishes its handshake before the server checks the certificate. An
    asyncio server rejects it by closing the connection, without an alert. That looks like a crash.

    Call this after such a close. It sends a harmless HEAD request. If the server closes that
    connection too without responding, the result is True.
    """
    try:
        connection, host = connect_any([endpoint], context, None, wait)
    except errors.ClusterError:
        return False
    with connection:
        probe = _Exchange(connection, wait, safe=True)
        try:
            probe.send("HEAD", "/", [("host", host)], None)
            probe.read_head()
        except errors.ClusterError:
            return probe.ended_without_response
    return False


class _Exchange:
    """Sends one HTTP request over an open connection and reads the response."""

    def __init__(
        self, connection: socket.socket, wait: Deadline, *, safe: bool, keep_alive: bool = False
    ) -> None:
        self._socket = connection
        self._wait = wait
        self._safe = safe
        self._keep_alive = keep_alive
        self._has_responded = False
        self._ended = False
        self._parser = ResponseParser("")
        self._content: list[bytes] = []

    @property
    def ended_without_response(self) -> bool:
        """Whether the server closed the connection without sending a response or a TLS alert."""
        return self._ended and not self._has_responded

    @property
    def allows_next_request(self) -> bool:
        """Whether the whole response has been read, and the server leaves the connection open."""
        return self._parser.done and self._parser.keeps_alive

    def send(
        self, method: str, path: str, headers: list[tuple[str, str]], body: bytes | None
    ) -> None:
        """Send the complete request."""
        content = request_bytes(method, path, headers, body, keep_alive=self._keep_alive)
        self._parser = ResponseParser(method)
        try:
            self._socket.settimeout(self._wait.left_s())
            self._socket.sendall(content)
        except BrokenPipeError, ConnectionResetError:
            # The server may have responded before it read everything: its response is read next.
            return
        except OSError as error:
            raise self._lost_connection_error(error) from None

    def read_head(self) -> tuple[int, dict[str, str]]:
        """Read the response up to the end of its headers, and return the status and headers."""
        while not self._parser.status:
            self._content += self._read_more()
        return self._parser.status, self._parser.headers

    def chunks(self) -> Iterator[bytes]:
        """Yield the chunks of the response body as they arrive."""
        content, self._content = self._content, []
        yield from content
        while not self._parser.done:
            yield from self._read_more()

    def _read_more(self) -> list[bytes]:
        try:
            return self._parser.feed(self._receive())
        except BrokenResponse:
            # Also raised if the connection ended inside a response: another manager may respond.
            raise (
                self._lost_connection_error(None)
                if self._ended
                else self._malformed_response_error()
            ) from None

    def _receive(self) -> bytes:
        try:
            self._socket.settimeout(self._wait.left_s())
            data = self._socket.recv(_READ_SIZE)
        except OSError as error:
            raise self._lost_connection_error(error) from None
        self._has_responded |= bool(data)
        self._ended |= not data
        return data

    def _malformed_response_error(self) -> errors.ClusterError:
        if not self._safe:
            return errors.OutcomeUnknown()
        return errors.MalformedMessage("the manager's answer is not HTTP; see its log")

    def _lost_connection_error(self, error: OSError | None) -> errors.ClusterError:
        """Return the exception to raise when the connection is lost or times out.

        A write might have been applied, so it gets OutcomeUnknown. A read gets Unavailable.
        """
        self._ended |= error is not None and not isinstance(error, TimeoutError)
        if not self._safe:
            return errors.OutcomeUnknown()
        if isinstance(error, TimeoutError):
            return errors.Unavailable(
                "the manager did not answer in time; try again or another manager"
            )
        return errors.Unavailable("the connection to the manager was lost; try again")
