"""An agent that lacks an optional feature refuses that feature's settings, and wipes any secrets
that the feature wrote earlier.
"""

import socket
from dataclasses import replace

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.feature_interfaces import Features
from strongroom.agent.main import Agent
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.wire import LogChunk, LogRequest
from tests.harness.components.running_agent import run_agent
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.mounted_volumes import (
    A_1,
    A_2,
    config,
    manager,
    mount_volume,
)

__all__ = ["config", "manager"]  # fixtures


@pytest.mark.parametrize("setting", ["docker_plugin", "metrics_listen"])
def test_agent_refuses_a_setting_for_an_optional_feature_that_it_lacks(tmp_path, setting):
    value = {"docker_plugin": tmp_path / "plugin.sock", "metrics_listen": "127.0.0.1:1"}[setting]
    plain = AgentConfig(tmp_path, tmp_path, engine_socket=tmp_path / "engine.sock")
    Agent(plain, Clock(), Entropy(), features=Features())
    with pytest.raises(InvalidRequest):
        Agent(replace(plain, **{setting: value}), Clock(), Entropy(), features=Features())


def test_agent_without_the_volume_plugin_refuses_a_plugin_socket_passed_by_systemd(tmp_path):
    plain = AgentConfig(tmp_path, tmp_path, engine_socket=tmp_path / "engine.sock")
    with socket.socket(socket.AF_UNIX) as passed, pytest.raises(InvalidRequest):
        Agent(plain, Clock(), Entropy(), plugin_socket=passed, features=Features())


@pytest.mark.needs_root
async def test_existing_volumes_are_wiped_if_agent_lacks_volume_plugin_feature(config, manager):
    async with run_agent(config):
        path = await mount_volume(config)
    with (path / "a").open("rb", buffering=0) as in_a_container:
        assert in_a_container.read() == A_1
        async with run_agent(replace(config, docker_plugin=None), features=Features()):
            await poll_until(lambda: not (path / "a").exists())
        in_a_container.seek(0)
        assert A_1 not in in_a_container.read()


@pytest.mark.needs_root
async def test_existing_volumes_still_get_rotated_secrets_after_the_docker_plugin_is_disabled(
    config, manager
):
    async with run_agent(config):
        path = await mount_volume(config)
    await manager.push(build_service_assignment("red", ("a", 2), uid=61001))
    async with run_agent(replace(config, docker_plugin=None)):
        await poll_until(lambda: (path / "a").read_bytes() == A_2)


@pytest.mark.needs_root
async def test_request_for_service_logs_is_refused_if_the_agent_lacks_the_logs_feature(
    config, manager
):
    manager.logs = []
    async with run_agent(replace(config, docker_plugin=None), features=Features()):
        await poll_until(lambda: manager.acks)
        await manager.broadcast(LogRequest(7, build_service_assignment("red").service_id, 10))
        await poll_until(lambda: manager.logs)
    assert manager.logs == [LogChunk(7, (), 0.0, "unavailable")]
