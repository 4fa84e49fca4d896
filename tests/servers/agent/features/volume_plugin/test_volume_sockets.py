"""Tests the socket in a Docker volume through which a container can request its secrets.

The container is faked here. The tests in tests/systems use a real one.
"""

import asyncio
import stat
from dataclasses import replace

import pytest

from strongroom.agent.features.volume_plugin.volumes import Volumes
from strongroom.agent.workload.call import call as call_socket
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call
from tests.servers.agent.features.volume_plugin.signing_node import (  # noqa: F401  # fixtures
    A_1,
    A_2,
    GOOD,
    build_team,
    config,
    node,
)
from tests.unit.agent.features.vault_api.client import get
from tests.unit.agent.workload.open_connections import Client

pytestmark = pytest.mark.needs_root
# ruff: noqa: F811  # the imported fixtures are parameters


async def read(node, name="a"):
    """Request the secret `name` as a Vault client would; return the HTTP status and the value."""
    status, body = await asyncio.to_thread(get, node.path / ".workload.sock", f"/v1/secret/{name}")
    return status, body["data"]["value"].encode() if status == 200 else None


async def test_volume_socket_serves_current_values_across_agent_restart(node):
    node.store()
    async with node.run_agent():
        assert await node.start("app", GOOD, socket="true", uid="999", mode="0440") == ""
        found = (node.path / ".workload.sock").stat()
        assert found.st_uid == 999
        assert found.st_gid == 0
        assert stat.S_IMODE(found.st_mode) == 0o660
        assert await read(node) == (200, A_1)
        assert await read(node, "others") == (404, None)
        await node.assign(files=(("a", 2),))
        assert await asyncio.to_thread(call_socket, node.path / ".workload.sock", "get", "a") == A_2
    async with node.run_agent():
        assert await read(node) == (200, A_2)
        await node.manager.push()
        await poll_until(lambda: not node.values())
        assert await read(node) == (503, None)
        await node.assign()
        assert await read(node) == (200, A_1)
        assert await call(node.config.docker_plugin, "VolumeDriver.Remove", Name="v") == {"Err": ""}
        assert not node.path.exists()


@pytest.mark.threat("T-173")
async def test_withdrawing_an_image_signature_blocks_secret_reads_even_on_an_open_connection(node):
    request = b"GET /v1/secret/a HTTP/1.1\r\nHost: x\r\nConnection: keep-alive\r\n\r\n"
    node.config = replace(node.config, keep_alive=("red",))
    node.store(build_team(GOOD))
    async with node.run_agent():
        assert await node.start("app", GOOD, socket="true") == ""
        client = Client(node.path / ".workload.sock")
        with client.socket:
            assert await client.send(request).response() == (200, A_1.decode(), True)
            await node.assign(build_team(withdrawn=(GOOD,)))
            await poll_until(lambda: not node.values())
            assert await client.send(request).response() == (503, None, False)


@pytest.mark.threat("T-173")
async def test_volume_socket_allows_http_keep_alive_only_for_services_configured_for_it(node):
    async def stays_open():
        client = Client(node.path / ".workload.sock")
        with client.socket:
            client.send(b"GET /v1/secret/a HTTP/1.1\r\nHost: x\r\n\r\n")
            status, _, stays = await client.response()
        assert status == 200
        return stays

    node.store()
    node.config = replace(node.config, keep_alive=("blue", "v"))
    async with node.run_agent():
        assert await node.start("app", GOOD, socket="true") == ""
        assert not await stays_open()
    node.config = replace(node.config, keep_alive=("red",))
    async with node.run_agent():
        assert await stays_open()


async def test_a_volume_has_no_socket_by_default(node):
    node.store()
    async with node.run_agent():
        assert await node.start("app", GOOD) == ""
        assert not any(path.is_socket() for path in node.path.iterdir())


@pytest.mark.threat("T-168")
@pytest.mark.control(
    "T-168", without="agent/features/volume_plugin/volumes.py::find_copied_service"
)
async def test_volume_socket_stops_serving_secrets_when_the_image_signature_is_withdrawn(
    node, monkeypatch
):
    node.store(build_team(GOOD))
    async with node.run_agent():
        assert await node.start("app", GOOD, socket="true") == ""
        assert await read(node) == (200, A_1)
        await node.assign(build_team(withdrawn=(GOOD,)), files=(("a", 2),))
        await poll_until(lambda: not node.values())
        assert await read(node) == (503, None)
        monkeypatch.setattr(Volumes, "find_copied_service", lambda _self, _name: "id-red")
        assert await read(node) == (200, A_2)


async def test_volume_socket_refuses_reads_if_service_lacks_required_label(node):
    node.store()
    async with node.run_agent():
        options = {"socket": "true", "label": "team=blue", "allow-empty": "true", "wait": "0"}
        assert await node.start("app", GOOD, **options) == ""
        assert await read(node) == (503, None)
