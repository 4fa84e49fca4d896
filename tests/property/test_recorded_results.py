"""Skipping the recorded results of an ack never changes what a manager writes for that ack."""

import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.dispatcher.receipts import Reported
from strongroom.cluster.dispatcher.recorded_results import RecordedResults
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.store.records.services import task_id
from strongroom.cluster.store.steps import Remove, Write
from tests.harness.components.stores import open_sqlite_store
from tests.unit.dispatcher.lab import DispatchLab

SERVICES = {"red": ("db", "key"), "blue": ("db",), "green": ("token",)}
STEPS = 400


@pytest.fixture
async def lab(tmp_path: Path, seed: int) -> AsyncIterator[DispatchLab]:
    async with open_sqlite_store(tmp_path, seed) as stores:
        lab = DispatchLab(stores, await stores.open("m1"))
        await lab.initialise()
        yield lab


class Story:
    """One session, whose agent and store each change at random between the acks."""

    def __init__(self, lab: DispatchLab, node_id: NodeId, draw: random.Random) -> None:
        self.lab, self.node_id, self.draw = lab, node_id, draw
        self.sent = assignments_of(lab.view, node_id)
        self.results = {i: wire.ServiceResult(i, ()) for i in self.sent}
        self.dropped: frozenset[str] = frozenset()
        self.revision = 0
        self.recorded = RecordedResults()

    def choose_service(self) -> ServiceId:
        return ServiceId(self.draw.choice(sorted(self.results)))

    async def rotate(self) -> None:
        await self.lab.rotate(self.draw.choice(["db", "key", "token"]), self.draw.randbytes(8))

    async def issue_elsewhere(self) -> None:
        assigned = assignments_of(self.lab.view, self.node_id)
        await self.lab.receipts.ensure(self.node_id, assigned.values())

    async def deliver(self) -> None:
        await self.issue_elsewhere()
        self.sent = assignments_of(self.lab.view, self.node_id)
        self.revision = self.lab.view.revision
        for i, service in self.sent.items():
            self.results[i] = wire.ServiceResult(
                i, service.sorted_versions, "", service.spec_number
            )

    async def send_empty_manifest(self) -> None:
        self.revision = self.lab.view.revision

    async def report_otherwise(self) -> None:
        result = self.results[self.choose_service()]
        changes = [{"error": "full"}, {"mounted": result.mounted[1:]}, {"spec_number": 99}]
        self.results[result.service_id] = replace(result, **self.draw.choice(changes))

    async def report_dropped(self) -> None:
        self.dropped = frozenset({self.choose_service()})

    async def close_receipts_elsewhere(self) -> None:
        await self.lab.receipts.record_wipe(self.node_id)

    async def change_status_elsewhere(self) -> None:
        stored = self.lab.view.task_statuses.get(task_id(self.choose_service(), self.node_id))
        if stored is not None:
            await self.lab.write(replace(stored.record, warning="from an earlier session"))

    async def remove_status(self) -> None:
        stored = self.lab.view.task_statuses.get(task_id(self.choose_service(), self.node_id))
        if stored is not None:
            await self.lab.store.commit(Write((Remove(stored),)))

    async def update_service(self) -> None:
        service = self.lab.view.services[self.choose_service()].record
        await self.lab.write(replace(service, spec_number=service.spec_number + 1))

    async def acknowledge(self) -> int:
        """Compare the writes for the agent's ack, and store it; return how much was skipped."""
        view, receipts = self.lab.view, self.lab.receipts
        last = wire.RevisionPair(1, "first", self.revision)
        acked = self.draw.choice([last, replace(last, number=0)])
        number = last.number if acked == last else None
        report = Reported(
            self.node_id, self.results, self.dropped, self.sent, number, self.recorded
        )
        skipped = sum(self.recorded.has(view, self.node_id, r) for r in self.results.values())
        in_full = [steps for _, steps in receipts._list_changes(view, report)]
        assert list(receipts._list_new_changes(view, report)) == in_full
        if self.draw.random() < 0.8:  # else the write fails
            ack = wire.Ack(acked, tuple(self.results.values()), tuple(self.dropped))
            await receipts.acknowledge(self.node_id, ack, self.sent, last, self.recorded)
        self.dropped = frozenset()
        return skipped


CHANGES = (
    Story.rotate, Story.issue_elsewhere, Story.deliver, Story.deliver, Story.send_empty_manifest,
    Story.report_otherwise, Story.report_otherwise, Story.report_dropped,
    Story.close_receipts_elsewhere, Story.change_status_elsewhere, Story.remove_status,
    Story.update_service,
)  # fmt: skip


async def test_ack_causes_the_same_writes_as_a_full_comparison(lab: DispatchLab, seed: int) -> None:
    node_id = await lab.join("n1")
    for name in ("db", "key", "token"):
        await lab.create_secret(name)
    for uid, (name, secrets) in enumerate(SERVICES.items(), 21_000):
        await lab.create_service(name, *secrets, uid=uid)
    await lab.run_rounds(lab.duty())
    story, skipped = Story(lab, node_id, random.Random(seed)), 0
    for _ in range(STEPS):
        await story.draw.choice(CHANGES)(story)
        for _ in range(story.draw.randrange(3)):
            skipped += await story.acknowledge()
    assert skipped > STEPS // 4, "the comparison says nothing unless results are skipped"
