"""Tests an agent's messages and files during a rotation, failover, lease expiry and eviction."""

import asyncio

import pytest
from websockets.asyncio.client import ClientConnection

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api import nodes, secrets, services
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.simulation.cluster import simulate
from tests.harness.simulation.network import MEMBER

DB, API = ReferenceDraft(source="db"), ReferenceDraft(source="api")


@pytest.fixture
def received(monkeypatch):
    """Record the messages that node n1 receives from managers."""
    messages, receive = [], ClientConnection.recv

    async def record(connection, *args, **options):
        frame = await receive(connection, *args, **options)
        if MEMBER.get() == "n1":
            messages.append(wire.decode_from_manager(frame))
        return frame

    monkeypatch.setattr(ClientConnection, "recv", record)
    return messages


def list_versions(messages):
    batches = [message.values for message in messages if isinstance(message, wire.Values)]
    return [value.version for batch in batches for value in batch]


def list_manifest_types(messages):
    return [kind for kind in map(type, messages) if kind in {wire.Snapshot, wire.Delta}]


async def deliver(cluster, *references):
    for reference in references:
        await cluster.send(secrets.create_secret(name=reference.source, body=SecretBytes(b"one")))
    draft = ServiceDraft(name="red", references=references, constraints=["node.name==n1"])
    await cluster.send(services.create_service(body=draft))
    await asyncio.sleep(20)  # placement may not know yet of a manager that has just joined
    assert read_files(cluster) == {reference.source: b"one" for reference in references}


def read_files(cluster):
    paths = cluster.path("n1", "red", "").glob("[a-z]*")
    return {path.name: path.read_bytes() for path in paths if path.is_file()}


def test_node_is_sent_one_secret_value_on_rotation_and_none_on_manager_failover(seed, received):
    async def story(cluster):
        await deliver(cluster, DB, API)
        received.clear()
        await cluster.send(secrets.rotate_secret("db", body=SecretBytes(b"two")))
        await asyncio.sleep(1)
        assert list_versions(received) == [2]
        assert list_manifest_types(received) == [wire.Delta]

        received.clear()
        await cluster.stop_manager(await cluster.find_manager_of("n1"))
        await asyncio.sleep(2)
        assert list_versions(received) == []
        assert list_manifest_types(received) == [wire.Snapshot]
        assert read_files(cluster) == {"db": b"two", "api": b"one"}

    simulate(story, seed, agents=1)


def test_node_cut_off_from_a_quorum_wipes_each_secret_file_when_that_files_lease_expires(seed):
    leases = {"short": 30.0, "node": None, "long": 80.0}
    leased = [ReferenceDraft(source=s, on_lease_loss="wipe", lease_s=t) for s, t in leases.items()]

    async def story(cluster):
        async def files_at(second):
            await asyncio.sleep(cut_s + second - cluster.loop.time())
            return read_files(cluster).keys()

        await deliver(cluster, API, *leased)
        cut_s = cluster.loop.time()  # the last lease is up to 10 s older
        with cluster.cut_off("m2"):
            assert await files_at(19) == {"api", "long", "node", "short"}
            assert await files_at(31) == {"api", "long", "node"}
            await cluster.stop_agent("n1")
            cluster.start_agent("n1")
            assert await files_at(49) == {"api", "long", "node"}
            assert await files_at(61) == await files_at(69) == {"api", "long"}
            assert await files_at(81) == {"api"}
        assert await files_at(100) == {"api", "long", "node", "short"}

    simulate(story, seed, managers=2, agents=1)


def test_evicted_node_wipes_its_files_and_reconnects_only_after_a_minute(seed, received):
    async def story(cluster):
        await deliver(cluster, DB)
        await cluster.send(nodes.remove_node("n1"))
        await asyncio.sleep(2)
        assert read_files(cluster) == {}
        received.clear()
        await asyncio.sleep(55)
        assert received == []
        await asyncio.sleep(10)
        assert [refusal.code for refusal in received] == ["evicted"]
        assert read_files(cluster) == {}

    simulate(story, seed, managers=2, agents=1)
