"""Deliveries are recorded however many secrets a service has, and a failure for one node does not
affect the others.
"""

import asyncio
from collections.abc import Coroutine

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.api.service_specs import MAX_REFERENCES, ReferenceDraft
from strongroom.cluster.protocol.errors import StaleVersion, TransactionTooLarge
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.audit_chain import read_chain, writes_of
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import check_against_chains
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import View
from tests.harness.components.stores import StoreFixture
from tests.unit.control.lab import build_service_draft
from tests.unit.dispatcher.deliveries import (
    PAIR,
    InterruptedEngine,
    ensure_receipts,
    get_assignments,
    hooked_engine,
    hooked_lab,
    wait_for_commit,
)
from tests.unit.dispatcher.lab import DispatchLab, Hook, WatchedEngine

__all__ = ["hooked_engine", "hooked_lab"]  # fixtures

NAMES = [f"secret-{number:02}" for number in range(MAX_REFERENCES)]


def count_open_receipts(lab: DispatchLab, node_id: NodeId) -> int:
    return sum(stored.record.dropped_at is None for stored in lab.view.receipts_of_node(node_id))


async def place_service_per_node(lab: DispatchLab, count: int, *sources: str) -> list[NodeId]:
    """Create `count` nodes, each with its own service that uses the secret `db`; return their ids.

    The first node's service also uses the secrets named in `sources`.
    """
    nodes = [await lab.join(f"node-{number}") for number in range(count)]
    for name in dict.fromkeys(("db", *sources)):
        await lab.create_secret(name, b"x")
    for number in range(count):
        named = ("db", *sources) if number == 0 else ("db",)
        where = (f"node.name==node-{number}",)
        await lab.create_service(f"service-{number}", *named, constraints=where)
    await lab.run_rounds(lab.duty())
    return nodes


async def test_service_with_the_maximum_number_of_secrets_gets_them_all(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service(*NAMES)
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        await agent.acknowledge(snapshot)
    assert len(snapshot.services[0].files) == MAX_REFERENCES
    assert set(agent.link.values()) == {name.encode() for name in NAMES}
    receipts = [stored.record for stored in lab.view.receipts_of_node(node_id)]
    assert len(receipts) == MAX_REFERENCES
    assert all(receipt.acked_at is not None for receipt in receipts)


async def test_deliveries_are_recorded_for_a_service_with_the_maximum_number_of_secret_files(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service(*NAMES)
    both = tuple(ReferenceDraft(source=name, previous=True) for name in NAMES)
    where = ("node.name==node-of-red",)
    draft = build_service_draft("red", references=both, constraints=where)
    await lab.services.update(lab.context(), "red", draft)
    for name in NAMES:
        value = SecretBytes(b"new " + name.encode())
        await lab.secrets.rotate(lab.context(), name, value, VersionTerms(overlap_s=60))
    await lab.run_rounds(lab.duty())
    (assignment,) = get_assignments(lab, node_id).values()
    assert len(assignment.files) == 2 * MAX_REFERENCES
    await lab.receipts.ensure(node_id, (assignment,))
    assert not lab.receipts.missing(node_id, (assignment,))
    assert count_open_receipts(lab, node_id) == 2 * MAX_REFERENCES


async def test_recording_a_batch_of_deliveries_succeeds_even_if_the_batch_grows_during_a_retry(
    lab: DispatchLab, engine: WatchedEngine
) -> None:
    """The manager records deliveries to several nodes in one write, and retries it after a
    conflict. If a node has deleted its files meanwhile, their delivery must be recorded again.
    These extra records must not make the retry fail for being too large.
    """
    nodes = await place_service_per_node(lab, 4, *NAMES[:58])
    dropping = nodes[0]
    (found,) = get_assignments(lab, dropping).values()
    await lab.receipts.ensure(dropping, (found,))
    await lab.rotate("db", b"second")
    engine.flowing.clear()
    dropped = wire.Ack(PAIR, (), (found.service_id,))
    unseen = [
        await commit_unseen(engine, lab.receipts.acknowledge(dropping, dropped, {})),
        await commit_unseen(engine, lab.rotate("db", b"third")),
    ]
    requests = asyncio.create_task(ensure_receipts(lab, nodes))
    await asyncio.sleep(0)
    engine.flowing.set()
    assert await requests == [None] * 4
    await asyncio.gather(*unseen)
    assert all(lab.receipt(nodes[n], "db", 2, f"service-{n}") for n in range(4))


async def commit_unseen(
    engine: WatchedEngine, change: Coroutine[object, object, None]
) -> asyncio.Task[None]:
    """Run the coroutine `change` in a new task, and return the task once its write is committed.

    The manager may not have seen the write yet, so the task may still be running.
    """
    before = await engine.barrier()
    changing = asyncio.create_task(change)
    await wait_for_commit(engine, after=before)
    return changing


async def test_conflict_while_recording_a_delivery_to_one_node_does_not_block_other_nodes(
    hooked_lab: DispatchLab, hooked_engine: InterruptedEngine, stores: StoreFixture
) -> None:
    nodes = await place_service_per_node(hooked_lab, 3)
    other = await stores.open("m2", "b2")
    hooked_engine.before_transaction = build_conflict_hook(other, nodes[0])
    restless, *still = await ensure_receipts(hooked_lab, nodes)
    hooked_engine.before_transaction = None
    assert isinstance(restless, StaleVersion)
    assert still == [None] * 2
    assert [count_open_receipts(hooked_lab, node_id) for node_id in nodes] == [0, 1, 1]
    assert await ensure_receipts(hooked_lab, nodes) == [None] * 3


def build_conflict_hook(store: SealedStore, node_id: NodeId) -> Hook:
    """Return a callback that rewrites the node's record, to cause a write conflict."""

    def decide(view: View) -> Write:
        stored = view.nodes.get(node_id)
        assert stored is not None
        return Write((Replace(stored, stored.record),))

    async def change() -> None:
        await store.update(decide)

    return change


async def test_agent_stays_connected_if_the_store_refuses_a_transaction_as_too_large(
    hooked_lab: DispatchLab, hooked_engine: InterruptedEngine, stores: StoreFixture
) -> None:
    node_id = await hooked_lab.deploy_service("db")
    other = DispatchLab(stores, await stores.open("m2", "b2"), "m2")
    refused = asyncio.Event()

    async def too_large() -> None:
        refused.set()
        raise TransactionTooLarge

    async with hooked_lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        hooked_engine.before_transaction = too_large
        await other.rotate("db", b"second")
        await asyncio.wait_for(refused.wait(), 30)
        hooked_engine.before_transaction = None
        delta = await agent.link.next(wire.Delta)
    assert [file.version for assignment in delta.changed for file in assignment.files] == [2]


async def test_batched_delivery_writes_a_separate_audit_entry_for_each_node(
    lab: DispatchLab, stores: StoreFixture
):
    nodes = await place_service_per_node(lab, 3, "other")
    assert await ensure_receipts(lab, nodes) == [None] * 3
    audited: dict[str, set[str]] = {}
    written: set[bytes] = set()
    for stream in lab.view.audit_streams.values():
        async for link in read_chain(stores.engine, lab.store.keyring, stream.record.id):
            issues = [entry for entry in link.entries if entry.action == "secret.issue"]
            audited.update((entry.caller, set(entry.detail.split())) for entry in issues)
            written |= {key for key, _ in writes_of(link)}
    assert audited == {
        f"node/{node_id}": {
            f"{stored.record.secret_id}/{stored.record.version}"
            for stored in lab.view.receipts_of_node(node_id)
        }
        for node_id in nodes
    }
    keyring = lab.store.keyring
    assert written >= {
        keyring.engine_key(Kind.DELIVERY, delivery_id) for delivery_id in lab.view.deliveries
    }
    await check_against_chains(lab.store)
    assert not lab.view.faults
