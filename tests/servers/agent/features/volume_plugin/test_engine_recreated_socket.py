"""An agent in a container finds Docker again after the mounted socket was deleted and recreated."""

import asyncio
import os
import sys
from contextlib import AsyncExitStack

import pytest

from tests.harness.components.node import wait_until_closed
from tests.harness.host.mounts import reachable_directory

pytestmark = pytest.mark.needs_root

# For each line of input, prints the name of the server that responds, or the error.
AGENT = """
import asyncio, sys
from pathlib import Path
from strongroom.agent.features.volume_plugin import engine
from strongroom.cluster.protocol.errors import Unavailable

socket, host_pid, follows = sys.argv[1:]
engine._HOST = Path("/proc", host_pid)
if follows == "False":
    engine._find_recreated = lambda _: None
for _ in sys.stdin:
    try:
        print(asyncio.run(engine.Engine(Path(socket)).inspect_image("any")).id, flush=True)
    except Unavailable:
        print("unreachable", flush=True)
"""


async def serve(path, name):
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(f'HTTP/1.0 200 OK\r\n\r\n{{"Id": "{name}"}}'.encode())
        writer.close()

    return await asyncio.start_unix_server(respond, path)


@pytest.mark.threat("T-231")
@pytest.mark.control("T-231", without="agent/features/volume_plugin/engine.py::_find_recreated")
@pytest.mark.parametrize("follows", [True, False])
async def test_agent_follows_only_the_socket_that_was_mounted(follows):
    """The host has both Docker's socket and a proxy's. The agent sees the proxy's under Docker's
    name, as an override file would arrange it.
    """
    async with AsyncExitStack() as stack:
        directory = stack.enter_context(reachable_directory())
        docker, proxy = directory / "docker.sock", directory / "a proxy.sock"
        await stack.enter_async_context(await serve(docker, "docker"))
        first = await serve(proxy, "proxy")
        agent = await asyncio.create_subprocess_exec(
            *("unshare", "--mount", "sh", "-ec", 'mount --bind "$0" "$1"; shift; exec "$@"'),
            *(proxy, docker, sys.executable, "-c", AGENT, docker, str(os.getpid()), str(follows)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        stack.push_async_callback(wait_until_closed, agent)
        stack.callback(agent.stdin.close)

        async def ask():
            agent.stdin.write(b"\n")
            return (await agent.stdout.readline()).decode().strip()

        assert await ask() == "proxy"
        first.close()
        proxy.unlink(missing_ok=True)
        assert await ask() == "unreachable"
        await stack.enter_async_context(await serve(proxy, "new proxy"))
        assert await ask() == ("new proxy" if follows else "unreachable")
