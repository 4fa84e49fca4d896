"""An agent that lacks a feature promises nothing of it, and leaves no value unattended."""

import socket
from dataclasses import replace

import pytest

from strongroom.agent.config import AgentConfig
from strongroom.agent.feature_interfaces import Features
from strongroom.agent.main import Agent
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.wire import LogChunk, LogRequest
from tests.harness.components.running_agent import running, until
from tests.harness.fakes.scripted_peer import service
from tests.servers.agent.features.volume_plugin.mounted_volumes import (
    A_1,
    A_2,
    config,
    manager,
    mounted,
)

__all__ = ["config", "manager"]  # fixtures


@pytest.mark.parametrize("setting", ["docker_plugin", "metrics_listen"])
def test_setting_of_a_missing_feature_is_refused(tmp_path, setting):
    value = {"docker_plugin": tmp_path / "plugin.sock", "metrics_listen": "127.0.0.1:1"}[setting]
    plain = AgentConfig(tmp_path, tmp_path, engine_socket=tmp_path / "engine.sock")
    Agent(plain, Clock(), Entropy(), features=Features())
    with pytest.raises(InvalidRequest):
        Agent(replace(plain, **{setting: value}), Clock(), Entropy(), features=Features())


def test_supervisors_socket_is_refused_without_the_plugin(tmp_path):
    plain = AgentConfig(tmp_path, tmp_path, engine_socket=tmp_path / "engine.sock")
    with socket.socket(socket.AF_UNIX) as passed, pytest.raises(InvalidRequest):
        Agent(plain, Clock(), Entropy(), plugin_socket=passed, features=Features())


@pytest.mark.needs_root
async def test_earlier_volumes_are_wiped_without_the_plugin(config, manager):
    async with running(config):
        path = await mounted(config)
    with (path / "a").open("rb", buffering=0) as in_a_container:
        assert in_a_container.read() == A_1
        async with running(replace(config, docker_plugin=None), features=Features()):
            await until(lambda: not (path / "a").exists())
        in_a_container.seek(0)
        assert A_1 not in in_a_container.read()


@pytest.mark.needs_root
async def test_earlier_volumes_are_updated_with_the_plugin_turned_off(config, manager):
    async with running(config):
        path = await mounted(config)
    await manager.push(service("red", ("a", 2), uid=61001))
    async with running(replace(config, docker_plugin=None)):
        await until(lambda: (path / "a").read_bytes() == A_2)


@pytest.mark.needs_root
async def test_log_request_is_refused_without_the_feature(config, manager):
    manager.logs = []
    async with running(replace(config, docker_plugin=None), features=Features()):
        await until(lambda: manager.acks)
        await manager.tell(LogRequest(7, service("red").service_id, 10))
        await until(lambda: manager.logs)
    assert manager.logs == [LogChunk(7, (), 0.0, "unavailable")]
