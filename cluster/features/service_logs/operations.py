"""`service logs`: fetches the recent output of a service from its nodes.

The output is never written to disk, on a manager or on a node. Each read is audited. A service has
a log only if `logs` is enabled, and only on the nodes that currently run the service.

A manager fetches output only from the nodes that are connected to it. For every other node, the
response says which manager the client should ask.
Source: docs/how-to/troubleshoot.md#logs.
"""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Final

from strongroom.cluster.control.fair_slots import FairSlots
from strongroom.cluster.control.operations.services import get_service, service_resource
from strongroom.cluster.control.policy import Action, Principal
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.dispatcher.log_calls import NodeLogs
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.services import LOG_NODES, LogLine, Logs, NodeElsewhere
from strongroom.cluster.protocol.errors import ClusterError, Conflict, InvalidRequest
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import LOG_LINES, LogChunk
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.records.services import ServiceRecord, TaskState

MAX_CONCURRENT: Final = 8
"""The maximum number of log requests that one manager serves at the same time."""
RESERVED: Final = 2
"""How many of the `MAX_CONCURRENT` slots are reserved for admins."""
RECORDED_S: Final = 600.0
"""The minimum time between audit entries for an operator who runs `service logs --follow`."""
MAX_RECORDED: Final = 1_000


class ServiceLogs:
    """Reads services' output for operators."""

    def __init__(self, requests: Requests, source: NodeLogs) -> None:
        self._requests = requests
        self._source = source
        self._places = FairSlots(MAX_CONCURRENT, RESERVED)
        self._recorded: dict[tuple[str, str], float] = {}
        """When a log read was last audited, keyed by operator name and service id."""

    async def read(
        self,
        principal: Principal,
        name: str,
        *,
        tail: int,
        after: Mapping[str, float],
        nodes: Sequence[str] = (),
    ) -> Logs:
        """Return a service's last log lines from the nodes connected to this manager.

        The read is recorded in the audit log. `after` maps node ids to the cursors from an earlier
        response, so that those nodes return only newer lines. `nodes` names the nodes to ask, and
        defaults to all nodes. Raises Conflict if the service has logging disabled.
        """
        if not 0 <= tail <= LOG_LINES:
            raise InvalidRequest(f"the number of lines ranges from 0 to {LOG_LINES}")
        busy = "too many requests read logs on this manager; try again later"
        with self._places.occupy(principal, busy):
            service = await self._record(principal, name, following=bool(after))
            return await self._read(service, tail, after, nodes)

    async def _record(self, principal: Principal, name: str, *, following: bool) -> ServiceRecord:
        """Check and audit a request for the log of the service `name`, and return the service.

        `following` is true if the client is polling. Polls are audited only once every `RECORDED_S`
        seconds. Raises PermissionDenied if `principal` lacks the right, and Conflict if the service
        has logging disabled.
        """
        self._requests.check(
            principal, Action.SERVICE_LOGS, service_resource(self._requests.store.view, name)
        )
        service = get_service(self._requests.store.view, name).record
        if not service.spec.logs:
            raise Conflict(
                f"service {name!r} keeps no log; enable it with "
                f"`strongroom service update {name} --logs`, then restart its programs"
            )
        now_s = self._requests.clock.monotonic_s()
        key = (principal.name, service.id)
        if following and now_s - self._recorded.get(key, -RECORDED_S) < RECORDED_S:
            return service
        stored = await self._requests.read_audited(
            principal,
            Action.SERVICE_LOGS,
            lambda view: service_resource(view, name),
            lambda view: get_service(view, name),
        )
        if len(self._recorded) >= MAX_RECORDED:
            self._recorded.clear()
        self._recorded[key] = now_s
        return stored.record

    async def _read(
        self, service: ServiceRecord, tail: int, after: Mapping[str, float], names: Sequence[str]
    ) -> Logs:
        placed = self._find_nodes(service, names)
        here = [node_id for node_id in placed if self._source.is_here(node_id)]
        requested = here[:LOG_NODES]
        chunks: dict[NodeId, LogChunk] = {}
        silent = dict.fromkeys(here[LOG_NODES:], "not asked")

        async def fetch(node_id: NodeId) -> None:
            try:
                chunk = await self._source.fetch(
                    node_id, ServiceId(service.id), tail, after.get(node_id)
                )
            except ClusterError as error:
                silent[node_id] = error.message
                return
            if chunk.error:
                silent[node_id] = chunk.error
            else:
                chunks[node_id] = chunk

        async with asyncio.TaskGroup() as group:
            for node_id in requested:
                group.create_task(fetch(node_id))
        return {
            "lines": _merge_lines({placed[node_id]: chunk for node_id, chunk in chunks.items()}),
            "cursors": {node_id: chunk.cursor_s for node_id, chunk in chunks.items()},
            "elsewhere": self._find_managers([i for i in placed if i not in here]),
            "silent": [{"node": placed[i], "reason": reason} for i, reason in silent.items()],
        }

    def _find_nodes(self, service: ServiceRecord, names: Sequence[str]) -> dict[NodeId, str]:
        """Return the names of the nodes that run `service`, keyed by node id.

        If `names` is not empty, only the nodes with those names are included.
        """
        view = self._requests.store.view
        found: dict[NodeId, str] = {}
        for stored in view.tasks_of_service(ServiceId(service.id)):
            node = view.nodes.get(stored.record.node_id)
            if node is not None and stored.record.state is TaskState.RUNNING:
                found[stored.record.node_id] = node.record.name
        return {i: name for i, name in found.items() if not names or name in names}

    def _find_managers(self, node_ids: Sequence[NodeId]) -> list[NodeElsewhere]:
        """Look up which manager each node is connected to.

        Each result has the node's name and the manager's address. An unknown address is "".
        """
        view = self._requests.store.view
        found: list[NodeElsewhere] = []
        for node_id in node_ids:
            node, status = view.nodes.get(node_id), view.node_statuses.get(node_id)
            manager = view.managers.get(status.record.manager_id) if status is not None else None
            active = manager is not None and manager.record.state is ManagerState.ACTIVE
            address = manager.record.api_address if manager is not None and active else ""
            found.append({"node": node.record.name if node else node_id, "manager": address})
        return found


def _merge_lines(chunks: Mapping[str, LogChunk]) -> list[LogLine]:
    """Merge the log lines of several nodes, sorted by the timestamps that the nodes reported."""
    lines = [(line.time_s, node, line) for node, chunk in chunks.items() for line in chunk.lines]
    # Sorting is stable: lines of one node with equal times keep their order.
    lines.sort(key=lambda entry: entry[:2])
    return [
        {"node": node, "at": _format_time(time_s), "stream": line.stream, "text": line.text}
        for time_s, node, line in lines
    ]


def _format_time(time_s: float) -> str | None:
    """Format a Unix time from a node as ISO 8601. Returns None if the time is invalid."""
    try:
        return iso_time(time_s)
    except ValueError, OverflowError, OSError:
        return None
