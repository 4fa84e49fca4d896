"""A volume or command can require that its service has a certain label.

It then refuses an unrelated service that merely has the same name.
"""

import json

import pytest
from msgspec.structs import replace

from strongroom.agent.features.volume_plugin import volumes
from strongroom.cluster.protocol.errors import InvalidRequest
from tests.harness.components.node import start_agent_command, wait_for_exit
from tests.harness.components.running_agent import run_agent
from tests.harness.fakes.scripted_peer import build_service_assignment
from tests.harness.polling import poll_until
from tests.servers.agent.features.volume_plugin.engine import call
from tests.servers.agent.features.volume_plugin.mounted_volumes import (
    A_1,
    A_2,
    config,
    manager,
    mount_volume,
)

__all__ = ["config", "manager"]
pytestmark = pytest.mark.needs_root

BLUES = replace(
    build_service_assignment("db", ("a", 1), uid=61001), labels=("env=prod", "team=blue")
)
REDS = replace(
    build_service_assignment("db", ("a", 2), uid=61002), service_id="id-2", labels=("team=red",)
)
DEMAND = {"service": "db", "label": "team=blue, env=prod", "wait": "0"}


async def assign(manager, assignment):
    before = len(manager.acks)
    await manager.push(assignment)
    await poll_until(lambda: len(manager.acks) > before)


@pytest.mark.threat("T-146")
@pytest.mark.parametrize("suffix", ["", "?"], ids=["saved today", "saved by 0.9.0"])
async def test_volume_that_requires_a_label_gets_no_secrets_from_a_service_without_the_label(
    config, manager, suffix
):
    async with run_agent(config):
        await poll_until(lambda: manager.acks)
        await assign(manager, BLUES)
        path = await mount_volume(config, **DEMAND)
        assert (path / "a").read_bytes() == A_1
    saved = config.data_dir / "volumes.json"
    (volume,) = json.loads(saved.read_text())
    saved.write_text(json.dumps([volume | {"service": volume["service"] + suffix}]))
    async with run_agent(config):
        await poll_until(lambda: len(manager.acks) == 3)
        await assign(manager, REDS)
        assert not (path / "a").exists()
        refused = await call(config.docker_plugin, "VolumeDriver.Mount", Name="shop_red", ID="4f")
        assert "lacks the demanded label env=prod, team=blue" in refused["Err"]
        await assign(manager, replace(BLUES, service_id="id-3"))
        assert (path / "a").read_bytes() == A_1


@pytest.mark.control("T-146", without="agent/features/volume_plugin/volumes.py::_service_of")
async def test_disabling_the_label_check_lets_secrets_of_the_wrong_team_into_a_volume(
    config, manager, monkeypatch
) -> None:
    async with run_agent(config):
        await poll_until(lambda: manager.acks)
        await assign(manager, BLUES)
        path = await mount_volume(config, **DEMAND)
        await assign(manager, REDS)
        assert not (path / "a").exists()
        monkeypatch.setattr(volumes, "_service_of", lambda volume, named: named.get(volume.service))
        await assign(manager, replace(REDS, spec_number=2))
        assert (path / "a").read_bytes() == A_2


@pytest.mark.threat("T-146")
async def test_label_flag_makes_the_agent_cli_refuse_a_service_without_the_given_label(
    config, manager
):
    async def run(verb, *words):
        command = await start_agent_command(verb, "--run-dir", str(config.run_dir), *words)
        return await wait_for_exit(command)

    async with run_agent(config):
        await poll_until(lambda: manager.acks)
        await assign(manager, REDS)
        program = ("--service=db", "--", "cat", "/run/secrets/a")
        for verb, *words in (("exec", *program), ("spiffe", "--service=db"), ("export", "db", "a")):
            done = await run(verb, "--label=team=blue", *words)
            assert done.code == 3, done.stderr
            assert "lacks the demanded label team=blue" in done.stderr
        assert (await run("exec", "--label=team=red", *program)).stdout == A_2.decode()
        for label, is_given in (("team=blue", False), ("team=red", True)):
            labels = {"strongroom.service": "db", "strongroom.label": label}
            request = {"SecretName": "a", "SecretLabels": labels}
            response = await call(config.docker_plugin, "SecretProvider.GetSecret", **request)
            assert bool(response.get("Value")) is is_given


@pytest.mark.parametrize("text", ["", "team", "=blue", "team=blue,", "team=blue env=prod"])
def test_malformed_label_option_is_refused(text) -> None:
    with pytest.raises(InvalidRequest, match="label takes KEY=VALUE"):
        volumes.parse("db", {"label": text})
