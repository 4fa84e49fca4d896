"""Deliveries of a secret, and the rows of its exposure."""

import pytest

from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId
from tests.harness.components.stores import StoreLab
from tests.unit.dispatcher.lab import DispatchLab

PAIR = wire.RevisionPair(1, "first", 1)


@pytest.fixture
async def lab(stores: StoreLab) -> DispatchLab:
    lab = DispatchLab(stores, await stores.open("m1"))
    await lab.initialise()
    return lab


async def deliver(lab: DispatchLab, node_id: NodeId, *, ack: bool = True) -> None:
    """Issue what is assigned to a node, and report it written."""
    assigned = assignments_of(lab.view, node_id)
    await lab.receipts.ensure(node_id, assigned.values())
    if ack:
        results = tuple(
            wire.ServiceResult(
                one.service_id,
                tuple(wire.VersionKey(file.secret_id, file.version) for file in one.files),
                spec_number=one.spec_number,
            )
            for one in assigned.values()
        )
        await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, results), {})


def rows(answer: object) -> list[dict[str, object]]:
    assert isinstance(answer, dict)
    return list(answer["receipts"])
