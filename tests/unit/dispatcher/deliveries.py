"""Helpers and fixtures for tests that deliver secrets to nodes and check the receipts."""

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
from tests.harness.components.stores import StoreFixture
from tests.harness.polling import poll_until
from tests.unit.control.lab import build_service_draft
from tests.unit.dispatcher.lab import DispatchLab, Hook, WatchedEngine

PAIR = wire.RevisionPair(1, "first", 1)
WHERE = {"constraints": ("node.name==node-of-red",)}


async def issue_secret(
    lab: DispatchLab, node_id: NodeId, service: str, secret: str
) -> tuple[int, bytes]:
    """Request a secret on behalf of a node, and return its version and decrypted value."""
    keys = NodeKeys.generate(node_id)
    recipient = Recipient.choose(keys.public_keys(), node_id, ISSUE)
    issued = await lab.issue.issue(node_id, service, secret, recipient)
    (sealed,) = staged(issued.values, recipient.suite, ISSUE).values()
    with keys.opening() as open_value:
        return issued.version, open_value(sealed).reveal()


def get_assignments(lab: DispatchLab, node_id: NodeId) -> dict[str, wire.ServiceAssignment]:
    return assignments_of(lab.view, node_id)


async def place_and_issue(lab: DispatchLab, *secrets: str) -> tuple[NodeId, str]:
    """Create the named secrets and a service `red` that uses them on a new node, and record that
    the secrets were sent to that node. Return the node's id and the service's id.
    """
    node_id = await lab.deploy_service(*secrets)
    found = get_assignments(lab, node_id)
    await lab.receipts.ensure(node_id, found.values())
    (service_id,) = found
    return node_id, service_id


def build_ack(
    service_id: str, *mounted: wire.VersionKey, error: str = "", spec_number: int = 1
) -> wire.Ack:
    return wire.Ack(PAIR, (wire.ServiceResult(service_id, mounted, error, spec_number),))


def get_task_status(lab: DispatchLab) -> TaskStatusRecord:
    (stored,) = lab.view.task_statuses.values()
    return stored.record


@asynccontextmanager
async def run_lagging_manager(
    lab: DispatchLab, stores: StoreFixture
) -> AsyncIterator[tuple[DispatchLab, WatchedEngine]]:
    """Run a second manager whose cached copy of the store gets no updates, so it misses later
    writes. Yield that manager and the storage engine wrapper that holds the updates back.
    """
    engine = WatchedEngine(stores.engine)
    store = await stores.open("m2", "b2", engine=cast("Engine", engine))
    await store.barrier()
    engine.flowing.clear()
    try:
        yield DispatchLab(stores, store, "m2"), engine
    finally:
        engine.flowing.set()


class InterruptedEngine(WatchedEngine):
    """A storage engine wrapper that runs a test's callback before each transaction."""

    before_transaction: Hook | None = None

    async def transact(
        self, request_id: bytes, compares: Sequence[Compare], operations: Sequence[Operation]
    ) -> Outcome:
        """Run `before_transaction`, then forward the transaction to the real storage engine."""
        if self.before_transaction is not None:
            await self.before_transaction()
        return await super().transact(request_id, compares, operations)


@pytest.fixture
async def hooked_engine(stores: StoreFixture) -> InterruptedEngine:
    return InterruptedEngine(stores.engine)


@pytest.fixture
async def hooked_lab(stores: StoreFixture, hooked_engine: InterruptedEngine) -> DispatchLab:
    """An in-process manager for tests of secret delivery. Its storage engine, `hooked_engine`, runs
    a callback before each transaction, so a test can inject a failure or a competing write.
    """
    store = await stores.open("m1", engine=cast("Engine", hooked_engine))
    lab = DispatchLab(stores, store)
    await lab.initialise()
    return lab


async def ensure_receipts(lab: DispatchLab, nodes: Sequence[NodeId]) -> list[BaseException | None]:
    """Record, for all `nodes` concurrently, that their assigned secrets are being delivered. Return
    one item for each node: None if its write succeeded, or else the exception.
    """
    found = [get_assignments(lab, node_id).values() for node_id in nodes]
    requests = (lab.receipts.ensure(*pair) for pair in zip(nodes, found, strict=True))
    return await asyncio.gather(*requests, return_exceptions=True)


async def rotate_with_overlap(lab: DispatchLab) -> tuple[NodeId, SecretId]:
    """Deploy a service that mounts both the current and the previous version of the secret `db`.
    Rotate the secret, keeping the old version valid for 60 seconds. Return the node's id and the
    secret's id.
    """
    node_id = await lab.deploy_service("db")
    both = (ReferenceDraft(source="db", previous=True),)
    await lab.services.update(
        lab.context(), "red", build_service_draft("red", references=both, **WHERE)
    )
    terms = VersionTerms(overlap_s=60)
    await lab.secrets.rotate(lab.context(), "db", SecretBytes(b"new"), terms)
    await lab.run_rounds(lab.duty())
    stored = lab.view.secret_by_name("db")
    assert stored is not None
    return node_id, SecretId(stored.record.id)


async def receive_changed_service(agent):
    delta = await agent.link.next(wire.Delta)
    await agent.acknowledge(delta)
    (service,) = delta.changed
    return service


async def wait_for_commit(engine, *, after: int) -> None:
    """Wait until the engine has a revision beyond `after`, even if no view has seen it."""

    async def has_committed() -> bool:
        return await engine.barrier() != after

    await poll_until(has_committed)
