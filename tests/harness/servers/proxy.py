"""An HTTP proxy on loopback that tunnels to one server of the test."""

import select
import socket
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit


@dataclass
class Proxy:
    """A running HTTP proxy: its URL, its response status, and the requests that it received."""

    url: str
    status: int = 200
    requests: list[tuple[str, str | None]] = field(default_factory=list)
    """The target and the Proxy-Authorization of each CONNECT."""


@contextmanager
def tunnel_proxy(server_url: str) -> Iterator[Proxy]:
    """Run an HTTP proxy that connects every CONNECT request to `server_url`."""

    class Handler(BaseHTTPRequestHandler):
        def do_CONNECT(self) -> None:
            proxy.requests.append((self.path, self.headers["proxy-authorization"]))
            self.send_response(proxy.status)
            self.end_headers()
            if proxy.status == 200:
                with socket.create_connection(("127.0.0.1", urlsplit(server_url).port)) as other:
                    _relay(self.connection, other)

        def log_message(self, format: str, *arguments: object) -> None:  # noqa: A002  # its name
            """Suppress the HTTP server's request log."""

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.handle_error = lambda *_: None  # clients that hang up
        proxy = Proxy(f"http://127.0.0.1:{server.server_port}")
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield proxy
        finally:
            server.shutdown()


def _relay(client: socket.socket, other: socket.socket) -> None:
    while True:
        for source in select.select([client, other], [], [])[0]:
            if not (data := source.recv(65_536)):
                return
            (other if source is client else client).sendall(data)
