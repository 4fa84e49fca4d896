"""A container engine's calls to the plugin, as Docker 20.10 and 28 send them."""

import asyncio
import json
from pathlib import Path


async def call(socket: Path, name: str, **request: object) -> dict[str, object]:
    """Return the answer to one call."""
    return await send(socket, name, json.dumps(request).encode())


async def send(socket: Path, name: str, body: bytes) -> dict[str, object]:
    """Return the answer to a call with any body."""
    reader, writer = await asyncio.open_unix_connection(str(socket))
    writer.write(
        f"POST /{name} HTTP/1.1\r\nHost: \r\nUser-Agent: Go-http-client/1.1\r\n"
        f"Content-Length: {len(body)}\r\n"
        "Accept: application/vnd.docker.plugins.v1.2+json\r\n\r\n".encode()
        + body
    )
    answer = await reader.read()
    writer.close()
    head, _, content = answer.partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200"), head
    found = json.loads(content)
    assert isinstance(found, dict)
    return found
