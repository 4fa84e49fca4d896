"""Limits the transactions, encryptions and calls needed to create, deliver and rotate a secret.

Unlike timings, these counts are the same on any machine. The limits are the current counts, with
some margin for function calls. A change that raises a limit must give its reason here.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import cast

import pytest

from strongroom.cluster.dispatcher.sessions import AgentSession
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.pki.node_envelope import ISSUE, NodeKeys, Recipient
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.errors import SessionExpired
from strongroom.cluster.protocol.ids import NodeId, SecretId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.harness.components.stores import StoreFixture, open_sqlite_store
from tests.slow.bench.counting import CountingEngine, Counts
from tests.unit.control.lab import AUDITOR
from tests.unit.control.operations.deliveries import deliver
from tests.unit.dispatcher.lab import ConnectedAgent, DispatchLab, FakeAgentConnection, build_hello

VALUE = bytes(1_024)
TOGETHER = 64
FEW, MANY = 10, 400


@pytest.fixture
async def stores(tmp_path: Path, seed: int) -> AsyncIterator[StoreFixture]:
    async with open_sqlite_store(tmp_path, seed) as lab:
        yield lab


@pytest.fixture
def engine(stores: StoreFixture) -> CountingEngine:
    return CountingEngine(stores.engine)


@pytest.fixture
async def lab(stores: StoreFixture, engine: CountingEngine) -> DispatchLab:
    lab = DispatchLab(stores, await stores.open("m1", engine=cast("Engine", engine)))
    await lab.initialise()
    return lab


async def create_secret(lab: DispatchLab, name: str) -> None:
    await lab.secrets.create(lab.context(), name, {}, SecretBytes(VALUE))


async def create_secrets(lab: DispatchLab, first: int, last: int) -> None:
    await asyncio.gather(*(create_secret(lab, f"other-{number}") for number in range(first, last)))


async def count_rotation(
    lab: DispatchLab, engine: CountingEngine, node_id: NodeId
) -> tuple[Counts, list[wire.FromManager]]:
    """Rotate the secret `db`, and let one node acknowledge the new version.

    Return the counts of storage requests and function calls that this took, and the messages that
    the manager sent to the node.
    """
    async with open_session(lab, node_id) as talk:
        connection = talk.link
        await talk.acknowledge(await connection.next(wire.Snapshot))
        before = len(connection.sent)
        with engine.counting() as counts:
            await lab.secrets.rotate(lab.context(), "db", SecretBytes(os.urandom(len(VALUE))))
            await talk.acknowledge(await connection.next(wire.Delta))
        sent: list[wire.FromManager] = []
        sent += [
            message for message in connection.sent[before:] if not isinstance(message, wire.Lease)
        ]
    return counts, sent


@asynccontextmanager
async def open_session(lab: DispatchLab, node_id: NodeId) -> AsyncIterator[ConnectedAgent]:
    """Connect a fake agent to the manager as the node `node_id`, and yield the connection.

    Unlike in other tests, the manager's messages are not verified, because verifying them would add
    to the function calls being counted.
    """

    async def nothing(_: wire.FromManager) -> None: ...

    keys = NodeKeys.generate(node_id)
    connection = FakeAgentConnection(nothing, keys)
    session = AgentSession(lab.parts, node_id, connection, "127.0.0.1")
    connection.send_as_agent(build_hello(envelope_keys=keys.public_keys()))
    running = asyncio.create_task(session.run())
    talk = ConnectedAgent(session, connection, running)
    try:
        yield talk
    finally:
        connection.send_as_agent(SessionExpired())
        with suppress(SessionExpired):
            await talk.wait_until_ended()


async def count_rotation_to_many(lab: DispatchLab, engine: CountingEngine, count: int) -> Counts:
    """Rotate a secret that `count` nodes use, and let them all acknowledge the new version at once.
    Return the counts of storage requests and function calls that this took.
    """
    nodes = [await lab.join(f"node-{number}") for number in range(count)]
    await lab.create_secret("db", VALUE)
    await lab.create_service("red", "db", is_global=True)
    await lab.run_rounds(lab.duty())
    async with AsyncExitStack() as sessions:
        talks = [
            await sessions.enter_async_context(open_session(lab, node_id)) for node_id in nodes
        ]
        await acknowledge_next(talks, wire.Snapshot)
        with engine.counting() as counts:
            await lab.secrets.rotate(lab.context(), "db", SecretBytes(os.urandom(len(VALUE))))
            await acknowledge_next(talks, wire.Delta)
    return counts


async def acknowledge_next(
    talks: list[ConnectedAgent], kind: type[wire.Snapshot | wire.Delta]
) -> None:
    manifests = [await talk.link.next(kind) for talk in talks]
    await asyncio.gather(
        *(talk.acknowledge(manifest) for talk, manifest in zip(talks, manifests, strict=True))
    )


async def test_secret_create_needs_one_transaction_and_no_reads(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    await create_secret(lab, "first")  # registers the audit chain
    with engine.counting() as counts:
        await create_secret(lab, "one")
    assert counts.transactions == 1
    assert counts.barriers == 0
    assert counts.reads == 0
    assert counts.operations <= 5, "the audit record, the request, the secret, its value, a name"
    assert counts.sealed <= 5
    assert counts.opened == 0, "what the watch brings back is what was sealed here"
    assert counts.written_bytes <= len(VALUE) + 2_200
    assert counts.work <= 550


async def test_concurrent_secret_creates_share_transactions(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    with engine.counting() as counts:
        await create_secrets(lab, 0, TOGETHER)
    assert counts.transactions <= TOGETHER // 10
    assert counts.operations <= 4 * TOGETHER + 2 * counts.transactions
    assert counts.work <= 430 * TOGETHER


async def test_delivering_a_secret_to_a_node_needs_a_transaction_only_the_first_time(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    node_id = await lab.deploy_service("db")
    recipient = Recipient.choose(NodeKeys.generate(node_id).public_keys(), node_id, ISSUE)
    with engine.counting() as first:
        await lab.issue.issue(node_id, "red", "db", recipient)
    with engine.counting() as again:
        await lab.issue.issue(node_id, "red", "db", recipient)
    assert first.transactions == 1
    assert again.transactions == 0
    assert first.barriers == 0, "a receipt's transaction is a barrier"
    assert again.barriers == 1
    assert first.reads == again.reads == 0
    assert again.opened == 1, "the value, and nothing else"
    assert again.sealed == 0
    assert again.work <= 175, "each of two decisions asks the delivery rules"
    assert first.work <= 530, "a write also looks for urgent nodes, groups and steps"


async def test_rotation_needs_at_most_three_transactions_and_two_messages(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    node_id = await lab.deploy_service("db")
    await count_rotation(lab, engine, node_id)
    counts, sent = await count_rotation(lab, engine, node_id)
    assert counts.transactions <= 3, "the version, the receipt, the acknowledgement"
    assert counts.barriers <= 1, "the lease; the receipt's transaction is the delivery's own"
    assert counts.reads == 0
    assert counts.operations <= 12
    assert counts.sealed <= 12
    assert counts.opened <= 2, "the old and the new value, and nothing else that was sealed here"
    assert [type(message) for message in sent] == [wire.Values, wire.Delta]
    assert sum(len(wire.encode(message)) for message in sent) <= len(VALUE) + 1_600
    assert counts.work <= 2_100


async def test_rotating_a_secret_on_100_nodes_needs_at_most_seven_transactions(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    """A separate transaction for each node would make rotations slow in a large cluster. Each
    additional node may cost only one decryption, one audit entry and a few stored bytes.
    """
    count = 100
    counts = await count_rotation_to_many(lab, engine, count)
    assert counts.transactions <= 7, "the version, two of receipts, two of acks, the rollout"
    assert counts.barriers <= 5
    assert counts.operations <= 25, "four a node if each had records of its own"
    assert counts.sealed <= 25
    assert counts.opened <= count + 1, "the old value once, and the new one in each session"
    assert counts.written_bytes <= 750 * count
    assert counts.work <= 770 * count, "sessions also check policies, restrictions, holds, claims"


@pytest.mark.parametrize("grown", ["secrets", "services"])
async def test_rotation_cost_does_not_grow_with_number_of_secrets_or_services(
    lab: DispatchLab, engine: CountingEngine, grown: str
) -> None:
    node_id = await lab.deploy_service("db")
    await create_secrets(lab, 0, FEW)
    await count_rotation(lab, engine, node_id)
    small, _ = await count_rotation(lab, engine, node_id)
    if grown == "secrets":
        await create_secrets(lab, FEW, MANY)
    else:
        for number in range(MANY // 4):
            await lab.create_service(
                f"elsewhere-{number}", "other-1", constraints=("node.name==none",)
            )
    await count_rotation(lab, engine, node_id)
    large, _ = await count_rotation(lab, engine, node_id)
    assert large.transactions <= small.transactions
    assert large.opened <= small.opened + 1
    assert large.work <= 1.2 * small.work


async def place_services(lab: DispatchLab, node: str, services: int, files: int) -> None:
    """Place `services` services on `node`, each with `files` secrets of its own.

    All these secrets have the same value, which is the most costly case for an eviction.
    """
    for service in range(services):
        names = [f"{node}-{service}-{number}" for number in range(files)]
        await asyncio.gather(*(lab.create_secret(name, node.encode()) for name in names))
        uid, constraints = 30_000 + len(lab.view.services), (f"node.name=={node}",)
        await lab.create_service(f"{node}-{service}", *names, uid=uid, constraints=constraints)
    await lab.run_rounds(lab.duty())


async def count_rotation_beside(lab: DispatchLab, engine: CountingEngine, files: int) -> Counts:
    """Count one rotation on a new node, whose `FEW` other services each have `files` files."""
    name = f"db-{files}"
    node_id = await lab.deploy_service(name, service=name)
    await place_services(lab, f"node-of-{name}", FEW, files)
    async with open_session(lab, node_id) as talk:
        snapshot = await talk.link.next(wire.Snapshot)
        await talk.acknowledge(snapshot)
        services = {service.service_id: service for service in snapshot.services}
        assert len(services) == FEW + 1
        for _ in range(2):
            with engine.counting() as counts:
                await lab.rotate(name, os.urandom(16))
                delta = await talk.link.next(wire.Delta)
                services |= {service.service_id: service for service in delta.changed}
                # Like a real agent, which reports on all of its services.
                await talk.acknowledge(wire.Snapshot(delta.revision, tuple(services.values())))
    return counts


async def test_rotation_cost_does_not_grow_with_the_other_files_of_its_node(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    small = await count_rotation_beside(lab, engine, 4)
    large = await count_rotation_beside(lab, engine, 40)
    assert large.work <= 1.05 * small.work


async def count_eviction(lab: DispatchLab, engine: CountingEngine, services: int) -> Counts:
    """Count the eviction of a new node with 30 secrets for each service, and the node's wipe."""
    name = f"node-{services}"
    node_id = await lab.join(name)
    await place_services(lab, name, services, 30)
    await deliver(lab, node_id)
    with engine.counting() as counts:
        report = await lab.evictions.evict(lab.context(), name, Eviction())
        await lab.receipts.record_wipe(node_id)
        exposure = await lab.exposure.of_node(AUDITOR, name, max_bytes=0)
    assert report.body["must_rotate"] == 30 * services
    assert exposure["held"] == 0
    return counts


async def test_eviction_cost_is_linear_in_the_number_of_secrets(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    small = await count_eviction(lab, engine, 2)
    large = await count_eviction(lab, engine, 10)
    assert large.work <= 5 * small.work


async def test_repeated_audit_query_decrypts_no_record_again(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    await create_secrets(lab, 0, FEW)
    audit, wanted = AuditQuery(lab.requests), AuditFilter(action="secret.create")
    with engine.counting() as first:
        found = await audit.read(AUDITOR, wanted)
    with engine.counting() as again:
        assert await audit.read(AUDITOR, wanted) == found
    assert first.opened > 0
    assert again.opened == 0


async def test_benchmark_counters_register_transactions_reads_encryptions_and_function_calls(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    """A counter that always stayed at 0 would pass every upper limit in this file."""
    with engine.counting() as counts:
        await create_secret(lab, "one")
        [secret] = lab.store.view.secrets.values()
        lab.store.open_value(SecretId(secret.record.id), VersionNumber(1))
        await lab.store.barrier()
        await engine.read(b"nothing")
        await engine.list_page(b"")
    assert counts.transactions == counts.barriers == 1
    assert counts.reads > 1
    assert counts.sealed == counts.operations
    assert counts.opened > 0
    assert counts.work > counts.sealed + counts.opened


async def test_agent_sessions_opened_concurrently_share_transactions(
    lab: DispatchLab, engine: CountingEngine
) -> None:
    """Many sessions open at once when a manager dies and its agents move to another manager."""
    nodes = [await lab.join(f"n{number}") for number in range(TOGETHER)]
    await create_secret(lab, "first")

    async def nothing(_: wire.FromManager) -> None: ...

    connections = [FakeAgentConnection(nothing, NodeKeys.generate(node_id)) for node_id in nodes]
    with engine.counting() as counts:
        running = []
        for node_id, connection in zip(nodes, connections, strict=True):
            session = AgentSession(lab.parts, node_id, connection, "127.0.0.1")
            connection.send_as_agent(build_hello(envelope_keys=connection._keys.public_keys()))
            running.append(asyncio.create_task(session.run()))
        for connection in connections:
            await connection.next(wire.Snapshot)
    for connection in connections:
        connection.send_as_agent(SessionExpired())
    await asyncio.gather(*running, return_exceptions=True)
    assert counts.transactions <= TOGETHER // 10
    assert counts.barriers <= TOGETHER // 10
    assert counts.operations <= TOGETHER + counts.transactions, "a status each"
    assert counts.reads == 0
    assert counts.opened == 0
    assert counts.work <= 400 * TOGETHER


async def test_call_counter_counts_a_coroutine_once_however_often_it_resumes(
    lab: DispatchLab, engine: CountingEngine, stores: StoreFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Python's profiler reports a call whenever a coroutine resumes, and how often a coroutine is
    suspended depends on thread timing. If every resumption were counted, the tests that limit call
    counts would fail at random.
    """
    transact, watch = stores.engine.transact, lab.store.view.wait_for

    async def transact_late(*arguments):
        outcome = await transact(*arguments)
        await asyncio.sleep(0.2)
        return outcome

    async def shown_late(*arguments):
        await asyncio.sleep(0.2)
        return await watch(*arguments)

    await create_secret(lab, "first")
    with monkeypatch.context() as patch, engine.counting() as late_outcome:
        patch.setattr(stores.engine, "transact", transact_late)
        await create_secret(lab, "one")
    with monkeypatch.context() as patch, engine.counting() as late_watch:
        patch.setattr(lab.store.view, "wait_for", shown_late)
        await create_secret(lab, "two")
    code = type(lab.secrets).create.__code__
    assert late_outcome.calls[code] == late_watch.calls[code] == 1
