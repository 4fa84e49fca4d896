"""A fake browser that calls an ASGI application directly and keeps its session cookie."""

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import urlsplit

from starlette.types import ASGIApp, Message


@dataclass(frozen=True, slots=True)
class PageResponse:
    """An HTTP response, as the fake browser received it."""

    status: int
    headers: Mapping[str, str]
    text: str


@dataclass
class Browser:
    """A fake browser that sends requests to an ASGI application, with the last cookie it got."""

    app: ASGIApp
    host: str
    cookie: str = field(default="")

    def get(self, target: str, **headers: str) -> PageResponse:
        """Send a GET request for a URL or a path."""
        return self.send("GET", target, **headers)

    def send(self, method: str, target: str, body: bytes = b"", **headers: str) -> PageResponse:
        """Send an HTTP request, and return the response.

        Keyword arguments become headers, with underscores in their names replaced by hyphens.
        """
        return asyncio.run(self._send(method, target, body, headers))

    async def _send(
        self, method: str, target: str, body: bytes, given: Mapping[str, str]
    ) -> PageResponse:
        address = urlsplit(target)
        headers = {"host": self.host, "cookie": self.cookie}
        headers |= {name.replace("_", "-"): value for name, value in given.items()}
        scope = {
            "type": "http",
            "method": method,
            "path": address.path,
            "raw_path": address.path.encode(),
            "root_path": "",
            "query_string": address.query.encode(),
            "headers": [
                (name.encode(), value.encode("latin-1")) for name, value in headers.items()
            ],
        }
        sent: list[Message] = []
        requests = iter([{"type": "http.request", "body": body, "more_body": False}])

        async def receive() -> Message:
            # After the request the browser only waits, and stays connected.
            return next(requests, None) or await asyncio.Future()

        async def send(message: Message) -> None:
            sent.append(message)

        await self.app(scope, receive, send)
        response_headers = {name.decode(): value.decode() for name, value in sent[0]["headers"]}
        self.cookie = response_headers.get("set-cookie", self.cookie).partition(";")[0]
        text = b"".join(message.get("body", b"") for message in sent[1:]).decode()
        return PageResponse(sent[0]["status"], response_headers, text)
