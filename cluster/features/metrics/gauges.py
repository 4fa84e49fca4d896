"""The Prometheus gauges of a manager, which are read from its state at each scrape.

Counters and histograms are in `counters.py`, and alert thresholds are in docs/how-to/alerts. The
names of nodes and secrets are confidential, so no metric label contains a name. Nodes are
identified by their random ids.
"""

import asyncio
import heapq
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from strongroom.cluster.control.issuing import authority_ends
from strongroom.cluster.control.operations.upgrade import live_managers
from strongroom.cluster.control.refusals import Refusals
from strongroom.cluster.control.rules.delivery.receipts import must_rotate
from strongroom.cluster.control.rules.responses import failing_rotations
from strongroom.cluster.control.rules.services import verdicts
from strongroom.cluster.dispatcher.presence import Presence
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.features.metrics.counters import Gauge, Metrics
from strongroom.cluster.host.system import Clock
from strongroom.cluster.manager.duties import DUTY
from strongroom.cluster.manager.writability import Writability
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.errors import ClusterError, IntegrityError
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import ManagerId, NodeId
from strongroom.cluster.store.records.cluster import ManagerState
from strongroom.cluster.store.records.deliveries import ReceiptRecord
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import UNRESPONSIVE, NodeState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.start_check import checkpoint_of
from strongroom.cluster.store.view import ViewChange

ENGINE_S: Final = 2.0
"""How long a metrics scrape waits for the storage engine before it omits the engine's gauges."""
SLOW_S: Final = 30.0
"""How long to cache the gauges whose computation reads every task or secret."""
NODES: Final = 100
"""The maximum number of nodes that get per-node gauges, to limit the number of time series."""


@dataclass(slots=True)
class OpenReceipts:
    """A summary of the deliveries that one node has not acknowledged yet."""

    receipts: int
    oldest_at: float
    """When the node's oldest unacknowledged receipt was issued, in Unix seconds."""


@dataclass(slots=True)
class Receipts:
    """Watches the delivery receipts in the store, to compute metrics from them.

    It counts the versions that this manager sends, and tracks which deliveries the nodes have not
    acknowledged yet.
    """

    store: SealedStore
    manager_id: ManagerId
    metrics: Metrics
    _waiting: dict[str, tuple[NodeId, float]] = field(default_factory=dict)

    def follow(self) -> None:
        """Read the existing receipts, and subscribe to changes."""
        for stored in self.store.view.receipts.intact():
            self._track_receipt(stored.record.id, stored.record)
        self.store.view.subscribe(self._on_change)

    def unacknowledged(self) -> dict[NodeId, OpenReceipts]:
        """Return a summary of each node's unacknowledged receipts. Evicted nodes are omitted."""
        found: dict[NodeId, OpenReceipts] = {}
        for node_id, issued_at in self._waiting.values():
            pending = found.get(node_id)
            if pending is None:
                found[node_id] = OpenReceipts(1, issued_at)
            else:
                pending.receipts += 1
                pending.oldest_at = min(pending.oldest_at, issued_at)
        nodes = self.store.view.nodes
        return {
            node_id: pending
            for node_id, pending in found.items()
            if (node := nodes.get(node_id)) is not None and node.record.revoked_at is None
        }

    def _on_change(self, change: ViewChange) -> None:
        for kind, record_id, before, after in change.changed:
            if kind is not Kind.RECEIPT:
                continue
            self._track_receipt(record_id, after if isinstance(after, ReceiptRecord) else None)
            if isinstance(after, ReceiptRecord) and after.issued_by == self.manager_id:
                self._count(before if isinstance(before, ReceiptRecord) else None, after)

    def _track_receipt(self, record_id: str, record: ReceiptRecord | None) -> None:
        if record is None or record.acked_at is not None or record.dropped_at is not None:
            self._waiting.pop(record_id, None)
        else:
            self._waiting[record_id] = record.node_id, record.issued_at

    def _count(self, before: ReceiptRecord | None, after: ReceiptRecord) -> None:
        if before is None or before.issued_at != after.issued_at:
            self.metrics.delivered()
        if after.acked_at is not None and (before is None or before.acked_at is None):
            self.metrics.acknowledged(after.acked_at - after.issued_at)


@dataclass(slots=True)
class Gauges:
    """The gauges of an unlocked manager."""

    store: SealedStore
    engine: Engine
    presence: Presence
    refusals: Refusals
    writability: Writability
    receipts: Receipts
    clock: Clock
    certificate_end_s: Callable[[], float]
    """When this manager's own certificate expires, in Unix seconds."""
    count_audit_records: Callable[[], int]
    """Returns the number of audit records written since the last trim.

    The count is maintained only on the manager that runs the background duties.
    """
    fetch_findings: Callable[[], Awaitable[list[Finding]]]
    """Returns what `strongroom status` reports to an admin."""
    _findings: tuple[float, Gauge] | None = None
    _slow: tuple[float, tuple[Gauge, ...]] | None = None

    async def read(self) -> list[Gauge]:
        """Return all gauges that can be read.

        Gauges that need a damaged record are omitted. So are the storage engine's gauges, if the
        engine does not respond.
        """
        gauges = list(self._read_own_gauges())
        groups = (
            self._members, self._deliveries, self._certificates, self._audit, self._backups,
            self._read_secret_gauges,
        )  # fmt: skip
        for read_group in groups:
            with suppress(IntegrityError):
                gauges += tuple(read_group())
        engine, findings = await asyncio.gather(self._engine(), self._count_findings())
        return gauges + engine + findings

    async def _count_findings(self) -> list[Gauge]:
        now_s = self.clock.monotonic_s()
        if self._findings is None or now_s - self._findings[0] >= SLOW_S:
            try:
                async with asyncio.timeout(ENGINE_S):
                    findings = await self.fetch_findings()
            except ClusterError, TimeoutError:
                return []
            counts = Counter(f"{finding['code']},{finding['level']}" for finding in findings)
            gauge = Gauge("strongroom_findings", "Findings of status.", counts, "code,level")
            self._findings = now_s, gauge
        return [self._findings[1]]

    def _read_own_gauges(self) -> Iterator[Gauge]:
        yield _make_gauge(
            "writable", "Whether a record can be written.", not self.writability.reason
        )
        faults = len({fault.kind for fault in self.store.view.faults})
        yield _make_gauge("integrity_faults", "Kinds of records that failed their check.", faults)
        yield _make_gauge(
            "sessions", "Agents connected to this manager.", self.presence.connected()
        )
        yield _make_gauge(
            "refusals_waiting", "Refusals not yet in the audit.", self.refusals.waiting()
        )

    def _members(self) -> Iterator[Gauge]:
        view = self.store.view
        states = Counter(
            status.record.shown_state if status else NodeState.UNKNOWN.value
            for node in view.nodes.values()
            if node.record.revoked_at is None
            for status in [view.node_statuses.get(node.record.id)]
        )
        nodes = {str(state): float(states[state]) for state in (*NodeState, UNRESPONSIVE)}
        yield Gauge("strongroom_nodes", "Nodes by state, without removed ones.", nodes, "state")
        yield _make_gauge("services", "Services.", len(view.services))
        rollouts = Counter(
            rollout.record.state.value
            for rollout in view.rollouts.values()
            if rollout.record.finished_at is None
        )
        known = {state: float(rollouts[state]) for state in ("running", "paused", "rolling_back")}
        yield Gauge("strongroom_rollouts_open", "Unfinished rollouts by state.", known, "state")

    def _deliveries(self) -> Iterator[Gauge]:
        self.store.view.receipts.check()
        behind = self.receipts.unacknowledged()
        now_s = self.clock.now_s()
        receipts = sum(pending.receipts for pending in behind.values())
        oldest_at = min((pending.oldest_at for pending in behind.values()), default=now_s)
        yield _make_gauge(
            "receipts_unacknowledged", "Issued versions without acknowledgement.", receipts
        )
        yield _make_gauge("nodes_behind", "Nodes with unacknowledged versions.", len(behind))
        yield _make_gauge(
            "receipt_oldest_seconds",
            "Age of the oldest unacknowledged version.",
            max(0.0, now_s - oldest_at),
        )
        # Sorted by age, as the alert is, so that a node that triggers it is always included.
        shown = heapq.nsmallest(
            NODES, behind.items(), key=lambda item: (item[1].oldest_at, item[0])
        )
        yield Gauge(
            "strongroom_node_receipts_unacknowledged",
            f"Issued versions without acknowledgement, for the {NODES} nodes behind for longest.",
            {node_id: float(pending.receipts) for node_id, pending in shown},
            "node",
        )
        yield Gauge(
            "strongroom_node_receipt_oldest_seconds",
            f"Age of the oldest unacknowledged version, for the {NODES} nodes behind for longest.",
            {node_id: max(0.0, now_s - pending.oldest_at) for node_id, pending in shown},
            "node",
        )

    def _certificates(self) -> Iterator[Gauge]:
        """Yield a gauge of the time until the next certificate expires.

        The gauge has separate values for this manager, the nodes, the operators and the CAs.
        Disconnected nodes are ignored, because the metric `strongroom_nodes` already reports them
        as down.
        """
        view, now_s = self.store.view, self.clock.now_s()
        ends: dict[str, list[float]] = {
            "manager": [self.certificate_end_s()],
            "node": [
                node.record.not_after
                for node in view.nodes.values()
                if node.record.revoked_at is None
                and (status := view.node_statuses.get(node.record.id)) is not None
                and status.record.state is NodeState.READY
            ],
            "operator": [
                operator.record.not_after
                for operator in view.operators.values()
                # People who use sign-on get a new certificate each day.
                if operator.record.removed_at is None
                and operator.record.serials
                and not operator.record.person
            ],
            "authority": [ends.timestamp() for _role, ends in authority_ends(view)],
        }
        left = {whose: min(moments) - now_s for whose, moments in ends.items() if moments}
        yield Gauge(
            "strongroom_certificate_seconds_left",
            "Time until the first certificate expires: this manager's, a connected node's, an "
            "operator's, an authority's.",
            left,
            "whose",
        )

    def _audit(self) -> Iterator[Gauge]:
        yield _make_gauge(
            "audit_chains", "Audit chains in the store.", len(self.store.view.audit_streams)
        )
        checkpoint = checkpoint_of(self.store)
        if checkpoint is not None:
            yield _make_gauge(
                "audit_checkpoint_timestamp_seconds", "Time of the last export.", checkpoint.at
            )

    def _backups(self) -> Iterator[Gauge]:
        """Yield the gauges of scheduled backups. Every manager reports the same values."""
        found = [
            manager.record.backup
            for manager in self.store.view.managers.values()
            if manager.record.state is ManagerState.ACTIVE and manager.record.backup is not None
        ]
        overdue = sum(backup.is_overdue(self.clock.now_s()) for backup in found)
        yield _make_gauge(
            "backups_overdue", "Managers whose last scheduled backup is too old.", overdue
        )
        if found:
            newest = max(backup.good_at for backup in found)
            yield _make_gauge(
                "backup_timestamp_seconds", "Time of the last scheduled backup.", newest
            )

    def _read_secret_gauges(self) -> tuple[Gauge, ...]:
        now_s = self.clock.monotonic_s()
        if self._slow is None or now_s - self._slow[0] >= SLOW_S:
            self._slow = now_s, tuple(self._compute_secret_gauges())
        return self._slow[1]

    def _compute_secret_gauges(self) -> Iterator[Gauge]:
        view = self.store.view
        yield _make_gauge("secrets", "Secrets.", len(view.secrets))
        exposed = sum(bool(must_rotate(stored.record)) for stored in view.secrets_exposed())
        yield _make_gauge(
            "secrets_exposed", "Secrets to rotate after an eviction or a theft.", exposed
        )
        view.task_statuses.check()
        yield _make_gauge(
            "on_change_failing",
            "Tasks whose programs were not notified of new files.",
            sum(
                bool(verdict.describe(Code.NOTIFICATION_FAILED, Code.PROGRAM_OUTDATED))
                for _, verdict in verdicts.list_troubled(view)
            ),
        )
        failing = failing_rotations(view)
        yield _make_gauge("rotations_failing", "Secrets whose scheduled rotation fails.", failing)

    async def _engine(self) -> list[Gauge]:
        try:
            async with asyncio.timeout(ENGINE_S):
                status = await self.engine.status()
                holders = await self.engine.holders()
        except ClusterError, TimeoutError:
            return [_make_gauge("engine_up", "Whether the engine answers.", 0)]
        own = self.presence.manager_id
        alive = live_managers(holders)
        active = [
            manager.record.id
            for manager in self.store.view.managers.intact()
            if manager.record.state is ManagerState.ACTIVE
        ]
        up = len([manager_id for manager_id in active if manager_id in alive])
        holds = holders.get(DUTY) == own
        audit_gauge = _make_gauge(
            "audit_links",
            "Audit links since the last trim; only from the holder of the duties.",
            self.count_audit_records(),
        )
        return [
            *([audit_gauge] if holds else []),
            _make_gauge("engine_up", "Whether the engine answers.", 1),
            _make_gauge(
                "engine_has_leader", "Whether the engine has a leader.", bool(status.leader)
            ),
            _make_gauge("engine_size_bytes", "Size of the engine's data.", status.size_bytes),
            _make_gauge(
                "engine_quota_bytes", "Limit of that size; 0: no limit.", status.quota_bytes
            ),
            _make_gauge("engine_alarms", "The engine's active alarms.", len(status.alarms)),
            _make_gauge("engine_revision", "The engine's revision.", status.revision),
            _make_gauge("duty_holder", "Whether this manager holds the duties.", holds),
            _make_gauge("duty_held", "Whether any manager holds the duties.", DUTY in holders),
            Gauge(
                "strongroom_managers",
                "The cluster's managers: ready, or down (or locked).",
                {"ready": float(up), "down": float(len(active) - up)},
                "state",
            ),
        ]


def state_gauges(state: State, *, ready: bool) -> list[Gauge]:
    """Return gauges for the manager's state and readiness. They exist even while it is locked."""
    return [
        Gauge(
            "strongroom_manager_state",
            "State of this manager: 1 for the current one, 0 for the others.",
            {candidate.value: float(candidate is state) for candidate in State},
            "state",
        ),
        _make_gauge("ready", "Result of /readyz.", ready),
    ]


def _make_gauge(name: str, help_text: str, value: float) -> Gauge:
    return Gauge(f"strongroom_{name}", help_text, {"": float(value)})
