"""The listener passes on Vault's method LIST, which its HTTP parser does not know."""

import http.client
import socket
import time
from contextlib import closing

from tests.harness.components.serving import Receive, Scope, Send, run_listener


async def echo(scope: Scope, receive: Receive, send: Send) -> None:
    """Respond with the request's method, path and body."""
    content, more = f"{scope['method']} {scope['path']} ".encode(), True
    while more:
        message = await receive()
        content, more = content + message.get("body", b""), message.get("more_body", False)
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": content})


def test_list_requests_and_others_share_a_connection() -> None:
    with (
        run_listener(echo, None) as server,
        closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=30)) as client,
    ):
        for method in ("LIST", "GET", "LIST", "LIST", "DELETE"):
            client.request(method, "/a")
            assert client.getresponse().read() == f"{method} /a ".encode()


def test_body_that_begins_like_a_list_request_is_unchanged() -> None:
    with (
        run_listener(echo, None) as server,
        socket.create_connection(("127.0.0.1", server.port), timeout=30) as client,
        closing(http.client.HTTPResponse(client)) as response,
    ):
        client.sendall(b"POST /a HTTP/1.1\r\nhost: x\r\ncontent-length: 7\r\n\r\n")
        time.sleep(0.1)  # so that the body arrives in a read of its own
        client.sendall(b"LIST /b")
        response.begin()
        assert response.read() == b"POST /a LIST /b"
