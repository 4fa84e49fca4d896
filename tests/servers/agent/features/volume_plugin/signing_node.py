"""Fixtures for an agent whose service may be mounted only by signed container images."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import msgspec
import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.features.volume_plugin import signed_images
from strongroom.cluster.protocol import wire
from tests.harness.clients.signing import make_digest
from tests.harness.components.running_agent import enrol_agent, run_agent
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.fakes.tls_peer import TlsPeer, serve_peer
from tests.harness.host.mounts import reachable_directory, unmount_afterwards
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call

UID = 61001
GOOD, OTHER, BAD, PUSHED = map(make_digest, ("good", "other", "bad", "pushed"))
A_1, A_2, B_1 = b"value of a version 1", b"value of a version 2", b"value of b version 1"


def build_team(*signed, withdrawn=(), complete=True, name="release"):
    return wire.TeamSignatures(name, tuple(sorted(signed)), withdrawn, complete)


class Node:
    """Runs an agent with a fake manager and a fake Docker API that lists containers."""

    def __init__(self, config: AgentConfig, manager: TlsPeer) -> None:
        self.config, self.manager = config, manager
        self.containers: dict[str, str] = {}
        """The image id of each container that uses the volume, by container name."""
        self.repository_digests: dict[str, list[str]] = {}
        self.manifests: dict[str, str] = {}
        """Manifest digests by container name, as Docker's containerd image store reports them."""
        self.responds = True
        self.path = Path()

    async def serve_engine(self, reader, writer) -> None:
        target = urlsplit((await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
        status, body = 404, {"message": "no such object"}
        if target.path == "/containers/json" and parse_qs(target.query)["all"] == ["1"]:
            status, body = 200, [
                {"Id": make_digest(name)[7:], "Names": [f"/{name}"], "ImageID": image}
                | self._describe_manifest(name)
                for name, image in self.containers.items()
            ]  # fmt: skip
        elif target.path == "/volumes":
            status, body = 200, {"Volumes": []}
        elif (image := target.path.split("/")[2]) in self.repository_digests:
            status, body = 200, {"Id": image, "RepoDigests": self.repository_digests[image]}
        if self.responds:
            writer.write(f"HTTP/1.1 {status} \r\n\r\n{json.dumps(body)}".encode())
        writer.close()

    def _describe_manifest(self, name: str) -> dict:
        manifest = self.manifests.get(name)
        return {"ImageManifestDescriptor": {"digest": manifest}} if manifest else {}

    def store(self, *teams, files=(("a", 1),), **changes) -> None:
        """Define the service `red` on the fake manager, without sending it to the agent yet.

        `teams` are the teams that must sign its container image. If none is given, no signature is
        needed.
        """
        signing = wire.SigningPolicy(teams) if teams else None
        red = build_service_assignment("red", *files, uid=UID)
        red = msgspec.structs.replace(red, **{"signing": signing, **changes})
        self.manager.assign(red)

    async def assign(self, *teams, **changes) -> None:
        """Redefine the service `red`, send it to the agent, and wait until the agent acknowledges
        it.

        The arguments are those of `store`.
        """
        self.store(*teams, **changes)
        count = len(self.manager.acks)
        await self.manager.push(*self.manager.services.values())
        await poll_until(lambda: len(self.manager.acks) > count)

    @asynccontextmanager
    async def run_agent(self, **changes) -> AsyncIterator[None]:
        """Run the agent during the block, with `changes` overriding fields of its configuration.

        The block starts once the volume plugin's socket exists. Without `changes`, it also waits
        for the agent to acknowledge the services that the manager sent.
        """
        count = len(self.manager.acks)
        self.config.docker_plugin.unlink(missing_ok=True)
        async with run_agent(replace(self.config, **changes)):
            await poll_until(self.config.docker_plugin.exists)
            await poll_until(lambda: bool(changes) or len(self.manager.acks) > count)
            yield

    def run_without_manager(self, **changes):
        return self.run_agent(managers=("127.0.0.1:1",), **changes)

    async def start(self, name: str, image: str, **options: str) -> str:
        """Simulate Docker starting the container `name` from `image` with a volume of secrets.

        Return the volume plugin's error message, or an empty string if the volume was mounted.
        """
        socket, options = self.config.docker_plugin, {"service": "red", "wait": "1", **options}
        await call(socket, "VolumeDriver.Create", Name="v", Opts=options)
        self.containers[name] = image
        response = await call(socket, "VolumeDriver.Mount", Name="v", ID="4f" * 32)
        self.path = Path(str(response.get("Mountpoint") or self.path))
        return str(response["Err"])

    def values(self) -> set[bytes]:
        """Return all secret values in the volume, including those in old versions of its files."""
        assert self.path.is_mount()
        files = (path for path in self.path.glob("..[0-9]*/*") if not path.name.startswith(".."))
        return {path.read_bytes() for path in files}

    async def fetch_fault(self) -> str:
        response = await call(self.config.docker_plugin, "VolumeDriver.Get", Name="v")
        return response["Volume"]["Status"].get("fault", "")


@pytest.fixture
def config(tmp_path: Path) -> Iterator[AgentConfig]:
    with reachable_directory() as run_dir, unmount_afterwards(run_dir):
        yield AgentConfig(
            data_dir=tmp_path / "data",
            run_dir=run_dir,
            docker_plugin=tmp_path / "plugin.sock",
            engine_socket=run_dir / "engine.sock",
        )


@pytest.fixture
async def node(config: AgentConfig, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Node]:
    monkeypatch.setattr(signed_images, "RECHECK_S", 0.1)
    async with serve_peer(TlsPeer()) as manager:
        enrol_agent(config, manager)
        made = Node(config, manager)
        async with await asyncio.start_unix_server(made.serve_engine, config.engine_socket):
            yield made
