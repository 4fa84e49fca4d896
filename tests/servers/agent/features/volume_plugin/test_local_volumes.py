"""The agent reports a local Docker volume that has taken the name of a Strongroom volume."""

import asyncio
import re
from types import SimpleNamespace

import pytest

from strongroom.agent.features.volume_plugin import blocked
from strongroom.agent.features.volume_plugin.engine import Engine
from strongroom.agent.features.volume_plugin.volumes import Volume
from tests.harness.host.mounts import reachable_directory
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine_socket import serve_fake_engine

OF_IMAGE = {"com.docker.compose.service": "web"}
OF_COMPOSE = {**OF_IMAGE, "com.docker.compose.oneoff": "False"}
REPAIR = ["docker volume rm shop_red", "docker compose up -d"]


@pytest.mark.parametrize(
    ("containers", "expected"),
    [
        ({}, REPAIR),
        (
            {"web-1": OF_COMPOSE, "web-2": OF_COMPOSE, "script": OF_IMAGE},
            ["docker compose rm -sf web", "docker rm -f script", *REPAIR],
        ),
        ({f"script-{number}": {} for number in range(25)}, []),
    ],
)
async def test_local_volume_named_like_a_strongroom_volume_is_reported_with_repair_commands(
    monkeypatch, containers, expected
):
    monkeypatch.setattr(blocked, "POLL_S", 0.01)
    known = {name: Volume(name=name, service="red") for name in ("shop_red", "intact")}
    with reachable_directory() as directory:
        socket = directory / "engine.sock"
        async with serve_fake_engine(socket, None) as engine, asyncio.TaskGroup() as group:
            engine.local_volumes += ["shop_red", "shop_data"]
            engine.add("db", volumes=("shop_data",))
            for name, labels in containers.items():
                engine.add(name, labels=labels)
            volumes = SimpleNamespace(known=known)
            agent = blocked.BlockedContainers(volumes, None, Engine(socket), lambda: 0.0, None)
            task = group.create_task(agent.run())
            await poll_until(lambda: agent.report().held)
            held = agent.report().held
            assert {entry.container for entry in held} == set(containers or [""])
            assert re.findall("`(.*?)`", held[0].reason) == expected
            engine.local_volumes.remove("shop_red")
            await poll_until(lambda: not agent.report().held)
            task.cancel()
