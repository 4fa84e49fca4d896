"""Helpers that send requests to the agent's volume plugin, as Docker 20.10 and 28 do."""

import asyncio
import json
from pathlib import Path


async def call(socket: Path, name: str, **request: object) -> dict[str, object]:
    """Send a JSON request to the volume plugin and return the decoded response."""
    return await send(socket, name, json.dumps(request).encode())


async def send(socket: Path, name: str, body: bytes) -> dict[str, object]:
    """Send a raw body to the volume plugin and return the decoded response."""
    reader, writer = await asyncio.open_unix_connection(str(socket))
    writer.write(
        f"POST /{name} HTTP/1.1\r\nHost: \r\nUser-Agent: Go-http-client/1.1\r\n"
        f"Content-Length: {len(body)}\r\n"
        "Accept: application/vnd.docker.plugins.v1.2+json\r\n\r\n".encode()
        + body
    )
    response = await reader.read()
    writer.close()
    head, _, content = response.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200"), head
    found = json.loads(content)
    assert isinstance(found, dict)
    return found
