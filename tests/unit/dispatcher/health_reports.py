"""What an agent reports of its tasks' health."""

import asyncio
from collections.abc import Callable

from strongroom.cluster.dispatcher.health_notes import HealthNotes
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.wire import HealthReport
from strongroom.cluster.store.records.services import TaskStatusRecord
from tests.unit.dispatcher.deliveries import ack, issued, status
from tests.unit.dispatcher.lab import PATIENCE_S, DispatchLab, Talk


def notes(lab: DispatchLab, node_id: NodeId) -> HealthNotes:
    return HealthNotes(lab.store, lab.clock, node_id)


def report(
    service_id: str,
    *mounted: wire.VersionKey,
    healthy: bool = True,
    detail: str = "",
    spec_number: int = 1,
) -> HealthReport:
    return HealthReport(service_id, spec_number, mounted, healthy, detail)


async def mounted(lab: DispatchLab, *secrets: str) -> tuple[NodeId, str, HealthNotes]:
    """Have service `red` in place on a node."""
    node_id, service_id = await issued(lab, *secrets)
    keys = [lab.key_of(name) for name in secrets]
    await lab.receipts.acknowledge(node_id, ack(service_id, *keys), {})
    return node_id, service_id, notes(lab, node_id)


def verdict(lab: DispatchLab) -> tuple[bool | None, str, float]:
    found = status(lab)
    return found.healthy, found.health_detail, found.health_at


async def in_place(lab: DispatchLab, talk: Talk) -> str:
    snapshot = await talk.link.next(wire.Snapshot)
    await talk.carry_out(snapshot)
    (service,) = snapshot.services
    return service.service_id


async def until(lab: DispatchLab, holds: Callable[[TaskStatusRecord], bool]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not holds(status(lab)):  # noqa: ASYNC110  # nothing signals it
            await asyncio.sleep(0.01)
