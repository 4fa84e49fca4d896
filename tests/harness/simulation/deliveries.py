"""Delivers one secret to every node of a simulated cluster."""

import asyncio

from strongroom.cluster.protocol.api import secrets, services
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft, ServiceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.simulation.cluster import NODES, Cluster

LEASED = ReferenceDraft(source="card", on_lease_loss="wipe", lease_s=30.0)


async def deliver_everywhere(cluster: Cluster) -> None:
    await cluster.send(secrets.create_secret(name="card", body=SecretBytes(b"one")))
    draft = ServiceDraft(name="pay", references=[LEASED], global_=True)
    await cluster.send(services.create_service(body=draft))
    await asyncio.sleep(2)
    assert read_delivered_files(cluster) == [b"one"] * len(NODES)


def read_delivered_files(cluster: Cluster) -> list[bytes]:
    return [cluster.path(node, "pay", "card").read_bytes() for node in NODES]
