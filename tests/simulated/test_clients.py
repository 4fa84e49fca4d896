"""The client works while one of the simulated managers is stopped, partitioned or lagging."""

import asyncio

import pytest

from strongroom.cluster.client.connection import Connection
from strongroom.cluster.client.context_files import ContextFiles, read_settings
from strongroom.cluster.client.enrolment import enrol
from strongroom.cluster.host.system import Clock, Entropy
from strongroom.cluster.protocol.api import operators, restrictions, secrets, services
from strongroom.cluster.protocol.api.service_specs import ServiceDraft
from strongroom.cluster.protocol.api.status import read_status
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.simulation.cluster import simulate


@pytest.fixture
def files(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return ContextFiles(read_settings())


async def enrol_bob(cluster, role="admin", **more):
    """Enrol a new operator, bob, trying manager m1 first; return his CLI connection settings."""
    body = operators.OperatorDraft(name="bob", role=role, **more)
    token = (await cluster.send(operators.add_operator(body=body), "m2"))["token"]
    addresses = [manager.config.join_address for manager in cluster.managers.values()]
    return await asyncio.to_thread(enrol, addresses, SecretBytes(token.encode()), "bob")


async def send_as_bob(files, request):
    def send():
        return Connection(files, files.load("bob"), Clock(), Entropy()).send(request)

    return await asyncio.to_thread(send)


def test_client_learns_other_managers_addresses_from_any_response(files):
    async def story(cluster):
        bob = await enrol_bob(cluster)
        files.save(bob._replace(endpoints=(cluster.managers["m1"].config.api_address,)))
        await send_as_bob(files, secrets.list_secrets())
        await cluster.stop_manager("m1")
        created = await send_as_bob(files, secrets.create_secret(body=SecretBytes(b"v"), name="db"))
        assert created["version"] == 1

    simulate(story, 1)


def test_newly_enrolled_client_fails_over_from_a_partitioned_manager(files):
    async def story(cluster):
        with cluster.cut_off("m1"):
            await asyncio.sleep(20)
            await enrol_bob(cluster)
            first = (cluster.managers["m1"].config.api_address,)
            files.remember("bob", files.seen("bob")._replace(given=first))
            assert (await send_as_bob(files, read_status()))["manager"] != "m1"
            await send_as_bob(files, secrets.create_secret(body=SecretBytes(b"v"), name="db"))
            assert len((await send_as_bob(files, secrets.list_secrets()))["secrets"]) == 1

    simulate(story, 1)


def test_secret_can_be_created_and_rotated_while_one_manager_is_partitioned(files):
    async def story(cluster):
        bob = await enrol_bob(cluster)
        addresses = tuple(manager.config.api_address for manager in cluster.managers.values())
        files.save(bob._replace(endpoints=addresses))
        await asyncio.sleep(1)
        with cluster.cut_off("m1"):
            await cluster.send(secrets.create_secret(body=SecretBytes(b"v"), name="db"), "m2")
            rotated = await send_as_bob(files, secrets.rotate_secret("db", body=SecretBytes(b"w")))
            assert rotated["version"] == 2

    simulate(story, 1)


@pytest.mark.threat("T-141")
def test_lagging_manager_enforces_a_restriction_just_added_through_another_manager(files):
    async def story(cluster):
        bob = await enrol_bob(cluster, role="deployer", labels={"team": "blue"})
        files.save(bob._replace(endpoints=(cluster.managers["m1"].config.api_address,)))
        await asyncio.sleep(1)
        cluster.engine("m1").lag_s = 2
        change = restrictions.RestrictionChange(add=["pool=red"])
        await cluster.send(restrictions.update_reservation("n3", body=change), "m2")
        draft = ServiceDraft(name="web", labels={"team": "blue", "pool": "red"})
        with pytest.raises(PermissionDenied, match="reserved for label pool=red"):
            await send_as_bob(files, services.create_service(body=draft))

    simulate(story, 1)


def test_lagging_manager_finds_a_secret_just_created_through_another_manager(files):
    async def story(cluster):
        bob = await enrol_bob(cluster)
        files.save(bob._replace(endpoints=(cluster.managers["m1"].config.api_address,)))
        await asyncio.sleep(1)
        cluster.engine("m1").lag_s = 2
        await cluster.send(secrets.create_secret(body=SecretBytes(b"v"), name="db"), "m2")
        change = restrictions.RestrictionChange(add=["node.name==n1"])
        preview = await send_as_bob(files, restrictions.preview_confinement("db", body=change))
        assert preview["name"] == "db"

    simulate(story, 1)
