"""Tests when a node counts as updated during the rollback of a secret.

A node may already have the old value in the file `NAME.previous`. It counts as updated only once
the file `NAME` has that value.
"""

import asyncio

from strongroom.cluster.protocol.api import rollouts, secrets, services
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.simulation.cluster import simulate


def test_offline_node_does_not_count_as_rolled_back_until_it_reconnects(seed):
    """The node already has the old value in `key.previous`, which must not count as a rollback."""

    async def story(cluster):
        await cluster.send(secrets.create_secret(name="key", body=SecretBytes(b"one")))
        references = [ReferenceDraft(source="key", previous=True)]
        draft = ServiceDraft(name="web", references=references, global_=True)
        await cluster.send(services.create_service(body=draft))
        await cluster.send(secrets.rotate_secret("key", body=SecretBytes(b"two")))
        await asyncio.sleep(2)
        assert cluster.path("n1", "web", "key.previous").read_bytes() == b"one"
        await cluster.stop_agent("n1")
        started = await cluster.send(secrets.roll_back_secret("key", body=secrets.Rollback()))
        progress = rollouts.inspect_rollout(started["rollout"])
        await asyncio.sleep(2)
        assert (await cluster.send(progress))["reached"] == 2
        cluster.start_agent("n1")
        await asyncio.sleep(2)
        assert (await cluster.send(progress))["reached"] == 3
        assert cluster.path("n1", "web", "key").read_bytes() == b"one"

    simulate(story, seed, managers=1)
