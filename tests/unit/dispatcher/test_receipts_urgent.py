"""A rotation that affects few nodes overtakes queued deliveries to new tasks, without losing any of
them.
"""

import asyncio

import pytest

from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.dispatcher.receipts import Receipts
from strongroom.cluster.protocol import wire

NODES, SERVICES = 32, 20


@pytest.mark.threat("T-178")
@pytest.mark.control("T-178", without="cluster/dispatcher/receipts.py::Receipts.hurry")
@pytest.mark.parametrize("hurries", [True, False])
async def test_rotation_is_delivered_ahead_of_queued_deliveries_to_new_tasks(
    lab, monkeypatch, hurries
):
    if not hurries:
        monkeypatch.setattr(Receipts, "hurry", lambda *_: None)
    small = await lab.deploy_service("db")
    nodes = [await lab.join(f"n{number}") for number in range(NODES)]
    await lab.create_secret("bulk")
    elsewhere = ("node.name!=node-of-red",)
    for number in range(SERVICES):
        uid = 30_000 + number
        await lab.create_service(
            f"bulk-{number}", "bulk", global_=True, uid=uid, constraints=elsewhere
        )
    await lab.run_rounds(lab.duty(), rounds=1)

    def issued():
        return len(lab.view.receipts_of_secret(lab.key_of("bulk").secret_id))

    issued_before = []

    def note(_):
        if lab.receipt(small, "db", 2) is not None:
            issued_before.append(issued())

    async with lab.connect_agent(small) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        lab.view.subscribe(note)
        bulk = [lab.receipts.ensure(n, assignments_of(lab.view, n).values()) for n in nodes]
        await asyncio.gather(*bulk, lab.rotate("db", b"new"))
        await agent.link.next(wire.Delta)
        assert agent.link.values() == [b"db", b"new"]
    assert (issued_before[0] < NODES * SERVICES // 2) is hurries
    assert issued() == NODES * SERVICES


async def test_a_rotation_is_sent_although_another_service_of_the_node_changed_meanwhile(lab):
    node_id = await lab.deploy_service("db")
    await lab.create_secret("other", b"other")
    await lab.create_service("blue", "other", uid=30_000)
    await lab.run_rounds(lab.duty())
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        async with agent.session._ack_lock:  # as while an ack is written
            await lab.rotate("db", b"db 2")
            while lab.receipt(node_id, "db", 2) is None:
                await lab.view.wait_for(lab.view.revision + 1, 20)
            await lab.rotate("other", b"other 2")
        first, second = [await agent.link.next(wire.Delta) for _ in range(2)]
        assert [[assignment.name for assignment in d.changed] for d in (first, second)] == [
            ["red"],
            ["blue"],
        ]
        assert first.removed == ()
        assert agent.link.values()[2:] == [b"db 2", b"other 2"]
