"""A test setup for `service logs`: one service, and fake nodes that return its log lines."""

import asyncio
from dataclasses import dataclass, field
from typing import Any, cast

from strongroom.cluster.features.audit_reports.operations import AuditFilter, AuditQuery
from strongroom.cluster.features.service_logs.operations import ServiceLogs
from strongroom.cluster.protocol.errors import Unavailable
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import LogChunk, LogLine
from tests.unit.control.lab import ADMIN, ControlLab


@dataclass
class FakeNodes:
    """Fakes the nodes that are connected to this manager, and records their log requests."""

    chunks: dict[str, LogChunk] = field(default_factory=dict)
    requests: list[tuple[str, str, int, float | None]] = field(default_factory=list)
    gate: asyncio.Event = field(default_factory=asyncio.Event)
    arrived: asyncio.Queue[None] = field(default_factory=asyncio.Queue)

    def is_here(self, node_id: NodeId) -> bool:
        """Return whether the node is connected to this manager."""
        return node_id in self.chunks

    async def fetch(
        self, node_id: NodeId, service_id: ServiceId, tail: int, after_s: float | None
    ) -> LogChunk:
        """Record a request for a node's logs, and return that node's prepared log lines.

        A test can delay the response by clearing the event `self.gate`.
        """
        self.requests.append((node_id, service_id, tail, after_s))
        self.arrived.put_nowait(None)
        await self.gate.wait()
        found = self.chunks[node_id]
        if found.error == "unavailable":
            raise Unavailable("the node does not answer")
        return found


class LoggingService:
    """A test setup with one service, `web`, whose logs can be read from fake nodes."""

    def __init__(self, lab: ControlLab) -> None:
        self.lab = lab
        self.nodes = FakeNodes()
        self.nodes.gate.set()
        self.logs = ServiceLogs(lab.requests, self.nodes)
        self.ids: dict[str, NodeId] = {}

    async def set_up(self, count: int = 2) -> None:
        for number in range(1, count + 1):
            name = f"n{number}"
            self.ids[name] = await self.lab.join(name)
            line = LogLine(float(10 - number), "stdout", f"said on {name}")
            self.nodes.chunks[self.ids[name]] = LogChunk(1, (line,), float(number))
        fields: dict[str, object] = {"replicas": count, "logs": True, "labels": {"team": "red"}}
        await self.lab.create_service("web", **fields)
        await self.lab.run_rounds(self.lab.duty())

    async def list_log_reads(self) -> list[tuple[object, object]]:
        """Return a (caller, was allowed) pair for each attempt to read service logs in the audit
        log.
        """
        audit = AuditQuery(self.lab.requests)
        page = await audit.read(ADMIN, AuditFilter(action="service.logs"))
        entries = cast("list[dict[str, Any]]", dict(page)["entries"])
        return [(entry["caller"], entry["allowed"]) for entry in entries]


async def read_logs(stage: LoggingService, **more: object) -> dict[str, object]:
    options = {"principal": ADMIN, "name": "web", "tail": 10, "after": {}, **more}
    return dict(await stage.logs.read(**cast("dict[str, Any]", options)))


def list_log_texts(response: dict[str, object]) -> list[str]:
    return [line["text"] for line in cast("list[dict[str, Any]]", response["lines"])]
