"""A fake manager that returns canned responses over real TLS or a real unix socket."""

import contextlib
import json
import socketserver
import ssl
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any

from tests.harness.documentation.api_schema import find_canned_errors

Reply = tuple[int, Any]
"""An HTTP status and a JSON body. Bytes are sent unchanged; None closes the connection instead."""


@dataclass
class ReceivedRequest:
    """A request that the fake manager received."""

    method: str
    path: str
    headers: Mapping[str, str]
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


@dataclass
class Canned:
    """A fake manager's canned responses, by method and path, and the requests that it received."""

    endpoint: str = ""
    requests: list[ReceivedRequest] = field(default_factory=list)
    connections: int = 0
    revision: str = ""
    managers: str = ""
    asks_to_renew: bool = False
    """Whether responses ask the operator to renew their certificate early."""
    follows_declarations: bool = True
    """Whether a successful response with an undeclared or mistyped field fails the test."""
    mismatches: list[str] = field(default_factory=list)
    _responses: dict[str, list[Reply | Callable[[ReceivedRequest], Reply]]] = field(
        default_factory=dict
    )

    def on(self, request: str, *responses: Reply | Callable[[ReceivedRequest], Reply]) -> None:
        """Set the fake manager's responses to `request`, which is a method and path such as `GET
        /v1/secrets`.

        Each matching request gets the next response, and the last response repeats. Query strings
        are ignored.
        """
        self._responses[request] = list(responses)

    def respond(self, request: ReceivedRequest) -> Reply:
        self.requests.append(request)
        known = self._responses.get(f"{request.method} {request.path.partition('?')[0]}")
        if known is None:
            return 404, {"code": "not_found", "message": "no canned answer", "retryable": False}
        response = known.pop(0) if len(known) > 1 else known[0]
        status, content = response(request) if callable(response) else response
        if status < 300 and isinstance(content, dict):
            sent = json.loads(json.dumps(content))
            self.mismatches += find_canned_errors(request.method, request.path, sent)
        return status, content

    def get_only_request(self) -> ReceivedRequest:
        """Assert that the fake manager received exactly one request, and return it."""
        (request,) = self.requests
        return request


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    wbufsize = -1  # a head that is sent alone delays the body until it is acknowledged

    def setup(self) -> None:
        super().setup()
        self.server.canned.connections += 1  # type: ignore[attr-defined]  # as below

    def _handle(self) -> None:
        canned: Canned = self.server.canned  # type: ignore[attr-defined]  # set by `_serve_in_thread`
        size = int(self.headers.get("content-length", 0))
        headers = {key.lower(): value for key, value in self.headers.items()}
        body = self.rfile.read(size)
        status, content = canned.respond(ReceivedRequest(self.command, self.path, headers, body))
        if content is None:
            self.close_connection = True
            return
        encoded = content if isinstance(content, bytes) else json.dumps(content).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(encoded)))
        if canned.revision:
            self.send_header("strongroom-revision", canned.revision)
        if canned.managers:
            self.send_header("strongroom-managers", canned.managers)
        if canned.asks_to_renew:
            self.send_header("strongroom-renew", "1")
        self.end_headers()
        self.wfile.write(encoded)

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = _handle  # noqa: N815  # http.server's names

    def log_message(self, *_args: object) -> None:
        return

    def address_string(self) -> str:
        return "local"


class _Server(socketserver.ThreadingMixIn, socketserver.TCPServer):
    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, context: ssl.SSLContext) -> None:
        self._context = context
        super().__init__(("127.0.0.1", 0), _Handler)

    def finish_request(self, request: Any, client_address: Any) -> None:
        # In the request's own thread: a slow handshake holds up nobody else.
        with (
            contextlib.suppress(OSError),
            self._context.wrap_socket(request, server_side=True) as tls,
        ):
            super().finish_request(tls, client_address)

    def handle_error(self, *_args: object) -> None:
        return


class _UnixServer(socketserver.ThreadingMixIn, socketserver.UnixStreamServer):
    daemon_threads = True

    def handle_error(self, *_args: object) -> None:
        return


@contextlib.contextmanager
def tls_manager(context: ssl.SSLContext) -> Iterator[Canned]:
    """Run a fake manager that listens with TLS on a loopback port."""
    server = _Server(context)
    with _serve_in_thread(server, f"127.0.0.1:{server.server_address[1]}") as canned:
        yield canned


@contextlib.contextmanager
def admin_manager(path: Path) -> Iterator[Canned]:
    """Run a fake manager that listens on the admin socket at `path`."""
    with _serve_in_thread(_UnixServer(str(path), _Handler), str(path)) as canned:
        yield canned


@contextlib.contextmanager
def _serve_in_thread(server: socketserver.BaseServer, endpoint: str) -> Iterator[Canned]:
    canned = Canned(endpoint)
    server.canned = canned  # type: ignore[attr-defined]  # read by the handler
    thread = threading.Thread(target=lambda: server.serve_forever(poll_interval=0.01))
    thread.start()
    try:
        yield canned
    finally:
        server.shutdown()
        thread.join(30)
        server.server_close()
    if canned.follows_declarations:
        assert not canned.mismatches, sorted(set(canned.mismatches))
