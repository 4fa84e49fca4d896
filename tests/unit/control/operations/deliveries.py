"""Helpers that deliver secrets to a node and read the resulting receipts."""

import pytest

from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId
from tests.harness.components.stores import StoreFixture
from tests.unit.dispatcher.lab import DispatchLab

PAIR = wire.RevisionPair(1, "first", 1)


@pytest.fixture
async def lab(stores: StoreFixture) -> DispatchLab:
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    return lab


async def deliver(lab: DispatchLab, node_id: NodeId, *, ack: bool = True) -> None:
    """Record in the store that a node was sent all the secrets of its services. If `ack` is true,
    also simulate the agent's confirmation that it has received them.
    """
    assigned = assignments_of(lab.view, node_id)
    await lab.receipts.ensure(node_id, assigned.values())
    if ack:
        results = tuple(
            wire.ServiceResult(
                assignment.service_id,
                tuple(wire.VersionKey(file.secret_id, file.version) for file in assignment.files),
                spec_number=assignment.spec_number,
            )
            for assignment in assigned.values()
        )
        await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, results), {})


def get_receipts(response: object) -> list[dict[str, object]]:
    assert isinstance(response, dict)
    return list(response["receipts"])
