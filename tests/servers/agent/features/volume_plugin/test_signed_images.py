"""A running agent under a signing policy, on real mounts. tests/systems has the real engines."""

import asyncio
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from strongroom.agent.features.volume_plugin import signed_images
from strongroom.agent.features.volume_plugin.image_rules import Access
from strongroom.agent.features.volume_plugin.signed_images import ImageGate
from strongroom.agent.workload.local_api import LocalApi
from strongroom.cluster.protocol import wire
from tests.harness.clients.signing import digest
from tests.harness.components.node import PYTHON, finished, start_agent_command
from tests.harness.components.running_agent import running, until
from tests.servers.agent.features.volume_plugin.engine import call
from tests.servers.agent.features.volume_plugin.signing_node import (
    A_1,
    A_2,
    B_1,
    BAD,
    GOOD,
    OTHER,
    PUSHED,
    UID,
    Node,
    config,
    node,
    team,
)

__all__ = ["config", "node"]  # fixtures

pytestmark = pytest.mark.needs_root

VOLUMES_ONLY = "only containers of signed images get its files"
AMD64, ARM64 = digest("amd64"), digest("arm64")


async def _admit_all(_gate, _volume) -> str:
    return ""


@pytest.mark.threat("T-117")
@pytest.mark.control(
    "T-117", without="agent/features/volume_plugin/signed_images.py::ImageGate.find_refusal"
)
async def test_unsigned_image_gets_no_mount(node: Node, monkeypatch) -> None:
    node.store(team(GOOD))
    async with node.agent():
        assert await node.start("web", GOOD) == ""
        refusal = await node.start("moved", BAD)
        assert f"image {BAD} of container moved is not signed by team release" in refusal
        assert "`docker rm -f moved`" in refusal
        assert "container moved" in await node.start("second", GOOD)
        # The refused container has never seen the volume, so the others lose nothing.
        await node.assign(team(GOOD, OTHER), files=[("a", 2)])
        assert (node.path / "a").read_bytes() == A_2
        monkeypatch.setattr(ImageGate, "find_refusal", _admit_all)
        assert await node.start("moved", BAD) == ""


async def test_each_team_signs_one_of_the_images_digests(node: Node) -> None:
    node.store(team(PUSHED), team(OTHER, name="security"))
    node.repository_digests[GOOD] = [f"registry.example/app@{PUSHED}"]
    async with node.agent():
        assert "not signed by team security;" in await node.start("web", GOOD)
        await node.assign(team(PUSHED), team(GOOD, name="security"))
        assert await node.start("web", GOOD) == ""
        node.repository_digests[GOOD] = []  # the tag has moved on
        assert await node.start("web", GOOD) == ""
        await node.assign(team(withdrawn=(PUSHED,)), team(GOOD, name="security"))
        assert node.values() == set()


@pytest.mark.threat("T-117")
async def test_manifest_covers_its_rebuilds_and_an_index_its_platforms(node: Node) -> None:
    node.store(team(GOOD, AMD64))
    node.manifests = {"first": AMD64, "first-arm": ARM64, "again": AMD64, "again-arm": ARM64}
    async with node.agent():
        assert await node.start("first", GOOD) == await node.start("first-arm", GOOD) == ""
        assert await node.start("again", OTHER) == ""
        assert "container again-arm is not signed" in await node.start("again-arm", OTHER)
        # It shares its id with an admitted container, but has never seen the volume.
        await node.assign(team(GOOD, AMD64), files=[("a", 2)])
        assert (node.path / "a").read_bytes() == A_2
        await node.assign(team(GOOD, withdrawn=(AMD64,)))
        assert node.values() == set()


@pytest.mark.parametrize(("before", "after"), [({}, {"web": AMD64}), ({"web": AMD64}, {})])
async def test_withdrawal_wipes_if_only_one_check_knew_the_manifest(node, before, after) -> None:
    """As after a change to another version of the agent or of Docker."""
    node.store(team(GOOD))
    node.manifests = before
    async with node.agent():
        assert await node.start("web", GOOD) == ""
    node.manifests = after
    async with node.agent():
        await node.assign(team(withdrawn=(GOOD,)))
        assert node.values() == set()


async def test_withdrawal_wipes_before_it_is_acknowledged_and_signing_refills(node: Node) -> None:
    node.store(team(GOOD, OTHER))
    async with node.agent():
        assert await node.start("old", OTHER) == await node.start("web", GOOD) == ""
        del node.containers["old"]
        await node.assign(team(GOOD, withdrawn=(OTHER,)))
        assert node.values() == {A_1}
        await node.assign(team(withdrawn=(GOOD, OTHER)))
        assert node.values() == set()
        assert (await node.fault()).startswith(f"wiped: image {GOOD} of container web is no longer")
        await node.assign(team(complete=False))  # a restore lost signature and withdrawal
        assert node.values() == set()
        await node.assign(team(GOOD))
        assert node.values() == {A_1}
        assert await node.fault() == ""


async def test_withdrawal_reaches_a_suspended_service_and_a_node_that_was_away(node: Node) -> None:
    node.store(team(GOOD))
    async with node.agent():
        await node.start("web", GOOD)
        await node.assign(team(withdrawn=(GOOD,)), files=(), fault="it is too large")
        assert node.values() == set()
        await node.assign(team(GOOD))
        assert node.values() == {A_1}
    node.store(team(withdrawn=(GOOD,), complete=False))
    async with node.agent():
        assert node.values() == set()


@pytest.mark.threat("T-118")
@pytest.mark.control(
    "T-118", without="agent/features/volume_plugin/signed_images.py::ImageGate.decide_access"
)
async def test_secret_with_a_policy_never_reaches_an_unchecked_container(
    node: Node, monkeypatch
) -> None:
    both = [("a", 1), ("b", 1)]
    node.store()
    async with node.agent():
        await node.start("web", BAD)
        node.responds = False
        await node.assign(team(GOOD), files=both)
        assert node.values() == {A_1}
        node.responds = True
        await until(lambda: not node.values())
        del node.containers["web"]
        await until(lambda: node.values() == {A_1, B_1})
        # Nor does its superseded copy stay for those that come when the policy has gone with it.
        await node.assign()
        assert await node.start("web", BAD) == ""
        assert node.values() == {A_1}
        monkeypatch.setattr(ImageGate, "decide_access", lambda _gate, _volume: Access.OPEN)
        await node.assign(team(GOOD), files=both)
        assert B_1 in node.values()


async def test_second_team_is_checked_before_its_secret_arrives(node: Node) -> None:
    both = [("a", 1), ("b", 1)]
    node.store(team(GOOD, OTHER))
    async with node.agent():
        await node.start("web", GOOD)
        await node.assign(team(GOOD), team(name="security", complete=False), files=both)
        assert node.values() == {A_1}
        assert (await node.fault()).startswith("gets no new files: ")
        await node.assign(team(GOOD), team(GOOD, name="security"), files=both)
        assert node.values() == {A_1, B_1}
        # The files of the stricter policy stay, and so does the policy.
        await node.assign(team(GOOD, OTHER), files=(), fault="it is too large")
        assert "not signed by team security" in await node.start("second", OTHER)
        await node.assign(team(GOOD, OTHER))
        assert await node.start("second", OTHER) == ""
        assert node.values() == {A_1}


async def test_lost_signature_takes_nothing_and_admits_no_start(node: Node) -> None:
    node.store(team(GOOD))
    async with node.agent():
        await node.start("web", GOOD)
    node.store(team(complete=False), files=[("a", 2)])
    async with node.agent():
        assert (node.path / "a").read_bytes() == A_2
        assert "is not signed" in await node.start("web", GOOD)
        await node.assign(signing=wire.SigningPolicy((), "its record is damaged"))
        assert "its record is damaged" in await node.start("web", GOOD)
        assert (node.path / "a").read_bytes() == A_2


async def test_silent_engine_holds_starts_and_delays_a_withdrawal_only(
    node: Node, monkeypatch
) -> None:
    monkeypatch.setattr(signed_images, "ENGINE_TIMEOUT_S", 0.5)
    node.store(team(GOOD, OTHER))
    async with node.agent():
        await node.start("web", GOOD)
        node.responds = False
        assert "is held: the images of its containers cannot be" in await node.start("web", GOOD)
        await node.assign(team(GOOD, withdrawn=(OTHER,)), files=[("a", 2)])
        assert (node.path / "a").read_bytes() == A_2
        await node.assign(team(withdrawn=(GOOD,)), files=[("a", 2)])
        await until(lambda: not node.values())


async def test_empty_start_is_filled_only_after_the_check_and_never_allowed_again(
    node: Node,
) -> None:
    options = {"allow-empty": "true", "wait": "0"}
    async with node.agent():
        assert await node.start("early", BAD, **options) == ""
        await node.assign(team(GOOD))
        assert node.values() == set()
        await node.assign(team(GOOD), service_id="id-2")
        assert node.values() == set()
        del node.containers["early"]
        await until(lambda: node.values() == {A_1})
        await node.manager.push()
        await until(lambda: not node.values())
    async with node.without_manager():
        assert "is held" in await node.start("web", GOOD, **options)
    (node.config.data_dir / "signing-policies.json").write_text("[")
    async with node.without_manager():
        assert "is held" in await node.start("web", GOOD, **options)


async def test_next_agent_enforces_the_policy_without_a_manager_or_wipes(node: Node) -> None:
    node.store(team(GOOD))
    async with node.agent():
        await node.start("web", GOOD)
    async with node.without_manager():
        assert await node.start("web", GOOD) == ""
        assert "is not signed" in await node.start("moved", BAD)
    (node.config.data_dir / "signing-policies.json").unlink()
    async with node.without_manager():
        assert "its signing policy is not known" in await node.start("moved", BAD)
        assert node.values() == {A_1}
    # As 0.2.0 reads it, which wipes a mount whose manifest it cannot decode.
    manifest = (node.config.mount_root / "red" / "..data" / "..manifest").read_bytes()
    with pytest.raises(msgspec.DecodeError):
        msgspec.msgpack.decode(manifest, type=wire.ServiceAssignment)
    async with node.without_manager(engine_socket=None):
        assert node.values() == set()
        assert not (node.config.mount_root / "red").exists()


async def test_only_an_agent_that_can_check_announces_it(node: Node) -> None:
    hellos = []
    receive = node.manager.receive

    def record(link, message):
        if isinstance(message, wire.Hello):
            hellos.append(wire.SIGNED_IMAGES in message.capabilities)
        return receive(link, message)

    node.manager.receive = record
    node.store(team(GOOD))
    for changes in ({"engine_socket": None}, {"docker_plugin": None}, {}):
        count = len(node.manager.acks)
        async with running(replace(node.config, **changes)):
            await until(lambda count=count: len(node.manager.acks) > count)
            assert (node.config.mount_root / "red").exists() == (not changes)
    assert hellos == [False, False, True]


_READ = """
import socket, sys
def request(text):
    connection = socket.socket(socket.AF_UNIX)
    connection.connect(sys.argv[1] + "/workload/red/workload.sock")
    connection.sendall(text)
    return connection.makefile("rb").read()
print(request(b'{"v":1,"op":"get","name":"a"}\\n'))
print(request(b"GET /v1/secret/data/a HTTP/1.1\\r\\nHost: vault\\r\\n\\r\\n"))
try:
    print(open(sys.argv[1] + "/secrets/red/a", "rb").read())
except OSError as error:
    print(error.strerror)
"""


async def _read_as_service(node: Node) -> list[str]:
    """Return what the service's uid gets from its socket, from Vault's API and from its files."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        PYTHON, "-I", "-c", _READ, node.config.run_dir,
        user=UID, group=UID, extra_groups=(), stdin=pipe, stdout=pipe, stderr=pipe,
    )  # fmt: skip
    done = await finished(process)
    assert done.code == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.threat("T-119")
@pytest.mark.control("T-119", without="agent/workload/local_api.py::LocalApi.explain_refusal")
async def test_no_other_path_gives_the_files(node: Node, monkeypatch, tmp_path: Path) -> None:
    run_dir, plugin = node.config.run_dir, node.config.docker_plugin
    swarm = {"SecretName": "a", "ServiceName": "red"}
    node.store()
    async with node.agent():
        assert [A_1.decode() in line for line in await _read_as_service(node)] == [True] * 3
        with (node.config.mount_root / "red" / "a").open("rb") as opened_before:
            await node.assign(team(GOOD))
            assert A_1 not in opened_before.read()
        own, vault, file = await _read_as_service(node)
        assert VOLUMES_ONLY in own
        assert VOLUMES_ONLY in vault
        assert file == "Permission denied"
        assert VOLUMES_ONLY in (await call(plugin, "SecretProvider.GetSecret", **swarm))["Err"]
        for words in (("exec", "--service", "red", "true"), ("spiffe", "--service", "red")):
            command = await start_agent_command(words[0], "--run-dir", str(run_dir), *words[1:])
            done = await finished(command)
            assert done.code != 0, done.stderr
            assert VOLUMES_ONLY in done.stderr, done.stderr
        monkeypatch.setattr(LocalApi, "explain_refusal", lambda _api, _service: "")
        assert (await call(plugin, "SecretProvider.GetSecret", **swarm))["Value"]


async def test_commands_do_not_run_beside_the_files(node: Node) -> None:
    reports = []
    receive = node.manager.receive

    def record(link, message):
        if isinstance(message, wire.HealthReport | wire.OnChangeResult):
            reports.append(message)
        return receive(link, message)

    node.manager.receive = record
    check = wire.HealthCheck("exec", ("cat", "/run/secrets/a"), interval_s=0.1)
    commands = {"health": check, "on_change_command": check.command}
    node.store(team(GOOD), **commands)
    async with node.agent():
        await node.assign(team(GOOD), files=[("a", 2)], **commands)
        await until(lambda: len({type(report) for report in reports}) == 2)
    last = {type(report): report for report in reports}
    assert last[wire.HealthReport].detail.startswith(wire.NOT_ASKED)
    assert "does not run under a signing policy" in last[wire.OnChangeResult].error


async def test_volume_follows_a_service_that_is_replaced_in_one_step(node: Node) -> None:
    """The new tmpfs usually gets the device number of the old one."""
    node.store()
    async with node.agent():
        await node.start("web", GOOD)
        await node.assign(files=[("b", 1)], service_id="id-2")
        assert node.values() == {B_1}
