"""Tests that only containers with signed images get a volume's secret files.

Docker is faked here. The tests in tests/systems use real container engines.
"""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from strongroom.agent.features.volume_plugin import signed_images
from strongroom.agent.features.volume_plugin.image_rules import Access
from strongroom.agent.features.volume_plugin.signed_images import ImageGate
from strongroom.agent.mounts import file_sets
from strongroom.agent.workload.local_api import LocalApi
from strongroom.cluster.protocol import wire
from tests.harness.clients.signing import make_digest
from tests.harness.components.node import PYTHON, start_agent_command, wait_for_exit
from tests.harness.components.running_agent import run_agent
from tests.harness.polling import poll_until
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
    build_team,
    config,
    node,
)

__all__ = ["config", "node"]  # fixtures

pytestmark = pytest.mark.needs_root

VOLUMES_ONLY = "only containers of signed images get its files"
AMD64, ARM64 = make_digest("amd64"), make_digest("arm64")


async def _admit_all(_gate, _volume) -> str:
    return ""


@pytest.mark.threat("T-117")
@pytest.mark.control(
    "T-117", without="agent/features/volume_plugin/signed_images.py::ImageGate.find_refusal"
)
async def test_container_with_unsigned_image_cannot_mount_the_secrets_volume(
    node: Node, monkeypatch
):
    node.store(build_team(GOOD))
    async with node.run_agent():
        assert await node.start("web", GOOD) == ""
        refusal = await node.start("moved", BAD)
        assert f"image {BAD} of container moved is not signed by team release" in refusal
        assert "`docker rm -f moved`" in refusal
        assert "container moved" in await node.start("second", GOOD)
        # The refused container has never seen the volume, so the others lose nothing.
        await node.assign(build_team(GOOD, OTHER), files=[("a", 2)])
        assert (node.path / "a").read_bytes() == A_2
        monkeypatch.setattr(ImageGate, "find_refusal", _admit_all)
        assert await node.start("moved", BAD) == ""


async def test_every_required_team_must_have_signed_at_least_one_digest_of_the_image(node: Node):
    node.store(build_team(PUSHED), build_team(OTHER, name="security"))
    node.repository_digests[GOOD] = [f"registry.example/app@{PUSHED}"]
    async with node.run_agent():
        assert "not signed by team security;" in await node.start("web", GOOD)
        await node.assign(build_team(PUSHED), build_team(GOOD, name="security"))
        assert await node.start("web", GOOD) == ""
        node.repository_digests[GOOD] = []  # the tag has moved on
        assert await node.start("web", GOOD) == ""
        await node.assign(build_team(withdrawn=(PUSHED,)), build_team(GOOD, name="security"))
        assert node.values() == set()


@pytest.mark.threat("T-117")
async def test_image_may_mount_volume_if_its_manifest_or_its_multi_platform_index_is_signed(
    node: Node,
):
    node.store(build_team(GOOD, AMD64))
    node.manifests = {"first": AMD64, "first-arm": ARM64, "again": AMD64, "again-arm": ARM64}
    async with node.run_agent():
        assert await node.start("first", GOOD) == await node.start("first-arm", GOOD) == ""
        assert await node.start("again", OTHER) == ""
        assert "container again-arm is not signed" in await node.start("again-arm", OTHER)
        # It shares its id with an admitted container, but has never seen the volume.
        await node.assign(build_team(GOOD, AMD64), files=[("a", 2)])
        assert (node.path / "a").read_bytes() == A_2
        await node.assign(build_team(GOOD, withdrawn=(AMD64,)))
        assert node.values() == set()


@pytest.mark.parametrize(("before", "after"), [({}, {"web": AMD64}), ({"web": AMD64}, {})])
async def test_withdrawing_an_image_signature_wipes_the_volume_even_after_a_docker_upgrade(
    node, before, after
) -> None:
    """Only some versions of Docker and of the agent report an image's manifest digest, so an
    upgrade can change the digests of a running container. The agent must still recognise the image,
    or the container would keep its secrets after the signature is withdrawn.
    """
    node.store(build_team(GOOD))
    node.manifests = before
    async with node.run_agent():
        assert await node.start("web", GOOD) == ""
    node.manifests = after
    async with node.run_agent():
        await node.assign(build_team(withdrawn=(GOOD,)))
        assert node.values() == set()


async def test_withdrawing_image_signature_wipes_volume_and_signing_again_refills_it(node: Node):
    node.store(build_team(GOOD, OTHER))
    async with node.run_agent():
        assert await node.start("old", OTHER) == await node.start("web", GOOD) == ""
        del node.containers["old"]
        await node.assign(build_team(GOOD, withdrawn=(OTHER,)))
        assert node.values() == {A_1}
        await node.assign(build_team(withdrawn=(GOOD, OTHER)))
        assert node.values() == set()
        assert (await node.fetch_fault()).startswith(
            f"wiped: image {GOOD} of container web is no longer"
        )
        await node.assign(build_team(complete=False))  # a restore lost signature and withdrawal
        assert node.values() == set()
        await node.assign(build_team(GOOD))
        assert node.values() == {A_1}
        assert await node.fetch_fault() == ""


async def test_withdrawing_an_image_signature_wipes_the_volume_even_if_secret_delivery_is_failing(
    node: Node,
):
    """The volume is also wiped if the signature was withdrawn while the agent was down."""
    node.store(build_team(GOOD))
    async with node.run_agent():
        await node.start("web", GOOD)
        await node.assign(build_team(withdrawn=(GOOD,)), files=(), fault="it is too large")
        assert node.values() == set()
        await node.assign(build_team(GOOD))
        assert node.values() == {A_1}
    node.store(build_team(withdrawn=(GOOD,), complete=False))
    async with node.run_agent():
        assert node.values() == set()


@pytest.mark.threat("T-118")
@pytest.mark.control(
    "T-118", without="agent/features/volume_plugin/signed_images.py::ImageGate.decide_access"
)
async def test_secret_that_requires_signed_images_never_reaches_a_container_with_unverified_image(
    node: Node, monkeypatch
) -> None:
    both = [("a", 1), ("b", 1)]
    node.store()
    async with node.run_agent():
        await node.start("web", BAD)
        node.responds = False
        await node.assign(build_team(GOOD), files=both)
        assert node.values() == {A_1}
        node.responds = True
        await poll_until(lambda: not node.values())
        del node.containers["web"]
        await poll_until(lambda: node.values() == {A_1, B_1})
        # When secret and policy are removed together, later containers find no old copy.
        await node.assign()
        assert await node.start("web", BAD) == ""
        assert node.values() == {A_1}
        monkeypatch.setattr(ImageGate, "decide_access", lambda _gate, _volume: Access.OPEN)
        await node.assign(build_team(GOOD), files=both)
        assert B_1 in node.values()


async def test_container_gets_no_new_secret_until_every_required_team_has_signed_its_image(
    node: Node,
):
    both = [("a", 1), ("b", 1)]
    node.store(build_team(GOOD, OTHER))
    async with node.run_agent():
        await node.start("web", GOOD)
        await node.assign(build_team(GOOD), build_team(name="security", complete=False), files=both)
        assert node.values() == {A_1}
        assert (await node.fetch_fault()).startswith("gets no new files: ")
        await node.assign(build_team(GOOD), build_team(GOOD, name="security"), files=both)
        assert node.values() == {A_1, B_1}
        # The files of the stricter policy stay, and so does the policy.
        await node.assign(build_team(GOOD, OTHER), files=(), fault="it is too large")
        assert "not signed by team security" in await node.start("second", OTHER)
        await node.assign(build_team(GOOD, OTHER))
        assert await node.start("second", OTHER) == ""
        assert node.values() == {A_1}


async def test_missing_image_signature_blocks_new_containers_but_running_ones_keep_their_files(
    node: Node,
):
    node.store(build_team(GOOD))
    async with node.run_agent():
        await node.start("web", GOOD)
    node.store(build_team(complete=False), files=[("a", 2)])
    async with node.run_agent():
        assert (node.path / "a").read_bytes() == A_2
        assert "is not signed" in await node.start("web", GOOD)
        await node.assign(signing=wire.SigningPolicy((), "its record is damaged"))
        assert "its record is damaged" in await node.start("web", GOOD)
        assert (node.path / "a").read_bytes() == A_2


async def test_unresponsive_docker_blocks_container_starts_but_not_updating_or_wiping_files(
    node: Node, monkeypatch
):
    monkeypatch.setattr(signed_images, "ENGINE_TIMEOUT_S", 0.5)
    node.store(build_team(GOOD, OTHER))
    async with node.run_agent():
        await node.start("web", GOOD)
        node.responds = False
        assert "is held: the images of its containers cannot be" in await node.start("web", GOOD)
        await node.assign(build_team(GOOD, withdrawn=(OTHER,)), files=[("a", 2)])
        assert (node.path / "a").read_bytes() == A_2
        await node.assign(build_team(withdrawn=(GOOD,)), files=[("a", 2)])
        await poll_until(lambda: not node.values())


async def test_allow_empty_volume_option_does_not_bypass_image_signature_check(node: Node) -> None:
    options = {"allow-empty": "true", "wait": "0"}
    async with node.run_agent():
        assert await node.start("early", BAD, **options) == ""
        await node.assign(build_team(GOOD))
        assert node.values() == set()
        await node.assign(build_team(GOOD), service_id="id-2")
        assert node.values() == set()
        del node.containers["early"]
        await poll_until(lambda: node.values() == {A_1})
        await node.manager.push()
        await poll_until(lambda: not node.values())
    async with node.run_without_manager():
        assert "is held" in await node.start("web", GOOD, **options)
    (node.config.data_dir / "signing-policies.json").write_text("[")
    async with node.run_without_manager():
        assert "is held" in await node.start("web", GOOD, **options)


@pytest.mark.parametrize("prefix", [b"", b"\xc1"], ids=["mounted today", "mounted by 0.9.0"])
async def test_agent_restarted_without_a_manager_still_keeps_secrets_from_unsigned_images(
    node: Node, monkeypatch, prefix
):
    node.store(build_team(GOOD))
    encode = file_sets.encode_manifest
    with monkeypatch.context() as earlier:
        earlier.setattr(file_sets, "encode_manifest", lambda service: prefix + encode(service))
        async with node.run_agent():
            await node.start("web", GOOD)
    async with node.run_without_manager():
        assert await node.start("web", GOOD) == ""
        assert "is not signed" in await node.start("moved", BAD)
    (node.config.data_dir / "signing-policies.json").unlink()
    async with node.run_without_manager():
        assert "its signing policy is not known" in await node.start("moved", BAD)
        assert node.values() == {A_1}
    async with node.run_without_manager(engine_socket=None):
        assert node.values() == set()
        assert not (node.config.mount_root / "red").exists()


async def test_agent_offers_image_signature_checks_only_if_docker_integration_is_fully_configured(
    node: Node,
):
    hellos = []
    receive = node.manager.receive

    def record(link, message):
        if isinstance(message, wire.Hello):
            hellos.append(wire.SIGNED_IMAGES in message.capabilities)
        return receive(link, message)

    node.manager.receive = record
    node.store(build_team(GOOD))
    for changes in ({"engine_socket": None}, {"docker_plugin": None}, {}):
        count = len(node.manager.acks)
        async with run_agent(replace(node.config, **changes)):
            await poll_until(lambda count=count: len(node.manager.acks) > count)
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
    """Try to read secrets as the service's uid in three ways, and return the results.

    The ways are the service's socket, the agent's Vault-compatible API, and the secret files.
    """
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        PYTHON, "-I", "-c", _READ, node.config.run_dir,
        user=UID, group=UID, extra_groups=(), stdin=pipe, stdout=pipe, stderr=pipe,
    )  # fmt: skip
    done = await wait_for_exit(process)
    assert done.code == 0, done.stderr
    return done.stdout.splitlines()


@pytest.mark.threat("T-119")
@pytest.mark.control("T-119", without="agent/workload/local_api.py::LocalApi.explain_refusal")
async def test_service_that_requires_signed_images_gets_secrets_only_through_volumes(
    node: Node, monkeypatch, tmp_path: Path
) -> None:
    run_dir, plugin = node.config.run_dir, node.config.docker_plugin
    swarm = {"SecretName": "a", "ServiceName": "red"}
    node.store()
    async with node.run_agent():
        assert [A_1.decode() in line for line in await _read_as_service(node)] == [True] * 3
        with (node.config.mount_root / "red" / "a").open("rb") as opened_before:
            await node.assign(build_team(GOOD))
            assert A_1 not in opened_before.read()
        own, vault, file = await _read_as_service(node)
        assert VOLUMES_ONLY in own
        assert VOLUMES_ONLY in vault
        assert file == "Permission denied"
        assert VOLUMES_ONLY in (await call(plugin, "SecretProvider.GetSecret", **swarm))["Err"]
        for words in (("exec", "--service", "red", "true"), ("spiffe", "--service", "red")):
            command = await start_agent_command(words[0], "--run-dir", str(run_dir), *words[1:])
            done = await wait_for_exit(command)
            assert done.code != 0, done.stderr
            assert VOLUMES_ONLY in done.stderr, done.stderr
        monkeypatch.setattr(LocalApi, "explain_refusal", lambda _api, _service: "")
        assert (await call(plugin, "SecretProvider.GetSecret", **swarm))["Value"]


async def test_health_and_reload_commands_do_not_run_if_the_service_requires_signed_images(
    node: Node,
):
    reports = []
    receive = node.manager.receive

    def record(link, message):
        if isinstance(message, wire.HealthReport | wire.OnChangeResult):
            reports.append(message)
        return receive(link, message)

    node.manager.receive = record
    check = wire.HealthCheck("exec", ("cat", "/run/secrets/a"), interval_s=0.1)
    commands = {"health": check, "on_change_command": check.command}
    node.store(build_team(GOOD), **commands)
    async with node.run_agent():
        await node.assign(build_team(GOOD), files=[("a", 2)], **commands)
        await poll_until(lambda: len({type(report) for report in reports}) == 2)
    last = {type(report): report for report in reports}
    assert last[wire.HealthReport].is_skipped
    assert "does not run under a signing policy" in last[wire.OnChangeResult].error


async def test_volume_gets_new_files_when_its_service_is_recreated_under_the_same_name(node: Node):
    """The new service's tmpfs usually gets the same device number as the old one. If the agent
    therefore mistook it for the old tmpfs, the volume would keep the old service's secrets.
    """
    node.store()
    async with node.run_agent():
        await node.start("web", GOOD)
        await node.assign(files=[("b", 1)], service_id="id-2")
        assert node.values() == {B_1}
