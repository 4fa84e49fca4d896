"""Assignments, issued values and their receipts."""

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import cast

import pytest

from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.engine.interface import Compare, Engine, Operation, Outcome
from strongroom.cluster.pki.node_envelope import ISSUE, NodeKeys, Recipient, staged
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.ids import NodeId, SecretId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.services import TaskStatusRecord
from tests.harness.components.stores import StoreLab
from tests.unit.control.lab import drafted
from tests.unit.dispatcher.lab import DispatchLab, Hook, WatchedEngine

PAIR = wire.RevisionPair(1, "first", 1)
WHERE = {"constraints": ("node.name==node-of-red",)}


async def issue(lab: DispatchLab, node_id: NodeId, service: str, secret: str) -> tuple[int, bytes]:
    """Ask as the node; return version and value."""
    keys = NodeKeys.generate(node_id)
    recipient = Recipient.choose(keys.public_keys(), node_id, ISSUE)
    issued = await lab.issue.issue(node_id, service, secret, recipient)
    (sealed,) = staged(issued.values, recipient.suite, ISSUE).values()
    with keys.opening() as open_value:
        return issued.version, open_value(sealed).reveal()


def assigned(lab: DispatchLab, node_id: NodeId) -> dict[str, wire.ServiceAssignment]:
    return assignments_of(lab.view, node_id)


async def issued(lab: DispatchLab, *secrets: str) -> tuple[NodeId, str]:
    """Place service `red`, issue its secrets, and return node and service."""
    node_id = await lab.running(*secrets)
    found = assigned(lab, node_id)
    await lab.receipts.ensure(node_id, found.values())
    (service_id,) = found
    return node_id, service_id


def ack(
    service_id: str, *mounted: wire.VersionKey, error: str = "", spec_number: int = 1
) -> wire.Ack:
    return wire.Ack(PAIR, (wire.ServiceResult(service_id, mounted, error, spec_number),))


def status(lab: DispatchLab) -> TaskStatusRecord:
    (stored,) = lab.view.task_statuses.values()
    return stored.record


@asynccontextmanager
async def lagging_manager(
    lab: DispatchLab, stores: StoreLab
) -> AsyncIterator[tuple[DispatchLab, WatchedEngine]]:
    """Run a second manager whose view stands still."""
    engine = WatchedEngine(stores.engine)
    store = await stores.open("m2", "b2", engine=cast("Engine", engine))
    await store.barrier()
    engine.flowing.clear()
    try:
        yield DispatchLab(stores, store, "m2"), engine
    finally:
        engine.flowing.set()


class InterruptedEngine(WatchedEngine):
    """Lets a test act before each transaction."""

    before_transaction: Hook | None = None

    async def transact(
        self, request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation]
    ) -> Outcome:
        """Let the test act, then pass on."""
        if self.before_transaction is not None:
            await self.before_transaction()
        return await super().transact(request_id, compares, operations)


@pytest.fixture
async def interrupted(stores: StoreLab) -> InterruptedEngine:
    return InterruptedEngine(stores.engine)


@pytest.fixture
async def disturbed(stores: StoreLab, interrupted: InterruptedEngine) -> DispatchLab:
    """A dispatcher on an engine at which others come first."""
    store = await stores.open("m1", engine=cast("Engine", interrupted))
    lab = DispatchLab(stores, store)
    await lab.initialise()
    return lab


async def ensured(lab: DispatchLab, nodes: Sequence[NodeId]) -> list[BaseException | None]:
    """Ask for the receipts of all in one moment."""
    found = [assigned(lab, node_id).values() for node_id in nodes]
    asking = (lab.receipts.ensure(*one) for one in zip(nodes, found, strict=True))
    return await asyncio.gather(*asking, return_exceptions=True)


async def rotated(lab: DispatchLab) -> tuple[NodeId, SecretId]:
    """Return a node whose service asked for both versions, in the middle of an overlap."""
    node_id = await lab.running("db")
    both = (ReferenceDraft(source="db", previous=True),)
    await lab.services.update(lab.context(), "red", drafted("red", references=both, **WHERE))
    terms = VersionTerms(overlap_s=60)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"new"), terms)
    await lab.settle(lab.duty())
    stored = lab.view.secret_by_name("db")
    assert stored is not None
    return node_id, SecretId(stored.record.id)


async def next_change(talk):
    delta = await talk.link.next(wire.Delta)
    await talk.carry_out(delta)
    (service,) = delta.changed
    return service
