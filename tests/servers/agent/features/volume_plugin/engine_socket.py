"""A fake Docker API for `--engine-socket` that lists, inspects and (re)starts containers."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

from tests.servers.agent.features.volume_plugin.engine import call


@dataclass
class Container:
    name: str
    volumes: tuple[str, ...] = ("shop_red",)
    status: str = "exited"
    error: str = ""
    labels: dict[str, str] = field(default_factory=dict)
    network_mode: str = "default"
    ipc_mode: str = "private"
    breaks: str = ""
    """The error with which the container fails to start after its volumes are mounted."""
    starts: int = 0
    """How often the agent has asked to start or restart this container."""


@dataclass
class FakeEngine:
    plugin: Path
    containers: dict[str, Container] = field(default_factory=dict)
    responds: asyncio.Event = field(default_factory=asyncio.Event)
    """Clear this event to make all requests hang, as they do while Docker starts."""
    lists_volumes: asyncio.Event = field(default_factory=asyncio.Event)
    """Clear this event to make volume listings hang, as when Docker waits for another plugin."""
    lists: int = 0
    local_volumes: list[str] = field(default_factory=list)

    def add(self, name: str, **fields) -> Container:
        self.containers[name] = Container(name, **fields)
        return self.containers[name]

    async def start(self, container: Container) -> None:
        """Mount the container's volumes and mark it as running, or record why the start failed."""
        owner = self.containers.get(container.network_mode.removeprefix("container:"))
        if owner is not None and owner.status != "running":
            container.error = f"cannot join network of a non running container: {owner.name}"
            return
        for volume in container.volumes:
            if error := (await call(self.plugin, "VolumeDriver.Mount", Name=volume))["Err"]:
                container.error = f"error while mounting volume '': {error}"
                return
        container.error = container.breaks
        container.status = container.status if container.breaks else "running"

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            target = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            await self.responds.wait()
            status, document = await self._respond(*target.partition("?")[0].split("/")[1:])
            body = json.dumps(document).encode()
            writer.write(
                b"HTTP/1.1 %d \r\nContent-Length: %d\r\n\r\n%b" % (status, len(body), body)
            )
        except asyncio.IncompleteReadError:
            return
        finally:
            writer.close()

    async def _respond(self, kind: str, name: str = "", verb: str = "") -> tuple[int, object]:
        if kind == "volumes":
            await self.lists_volumes.wait()
            return 200, {"Volumes": [{"Name": volume} for volume in self.local_volumes]}
        if not verb:
            self.lists += 1
            return 200, [_build_list_entry(listed) for listed in reversed(self.containers.values())]
        container = self.containers[name]
        if verb in {"start", "restart"}:
            container.starts += 1
            await self.start(container)
            return (500, {"message": container.error}) if container.error else (200, {})
        state = {"Status": container.status, "Error": container.error}
        modes = {"NetworkMode": container.network_mode, "IpcMode": container.ipc_mode}
        config = {"Labels": container.labels}
        return 200, {"Id": name, "State": state, "Config": config, "HostConfig": modes}


def _build_list_entry(container: Container) -> dict[str, object]:
    return {
        "Id": container.name,
        "Names": [f"/{container.name}"],
        "State": container.status,
        "Labels": container.labels,
        "Mounts": [{"Name": name, "Driver": "strongroom"} for name in container.volumes],
        "HostConfig": {"NetworkMode": container.network_mode},
    }


@asynccontextmanager
async def serve_fake_engine(socket: Path, plugin: Path) -> AsyncIterator[FakeEngine]:
    engine = FakeEngine(plugin)
    engine.responds.set()
    engine.lists_volumes.set()
    server = await asyncio.start_unix_server(engine.serve, socket)
    try:
        yield engine
    finally:
        engine.responds.set()
        engine.lists_volumes.set()
        server.close()
        await asyncio.sleep(0)
