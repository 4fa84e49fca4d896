"""Collects a manager's metrics and serves them at `/metrics`.

The route is available to authenticated operators and, if configured, on a loopback listener.
"""

from dataclasses import dataclass, field

from fastapi import Request
from starlette.responses import Response

from strongroom.cluster.api.router import Router
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.engine.interface import Engine
from strongroom.cluster.features.metrics.counters import CONTENT_TYPE, Metrics
from strongroom.cluster.features.metrics.gauges import Gauges, Receipts, state_gauges
from strongroom.cluster.features.metrics.measured_engine import measured
from strongroom.cluster.manager.feature_interfaces import Monitor, MonitoredParts
from strongroom.cluster.manager.use_cases import UseCases
from strongroom.cluster.protocol.admin import State
from strongroom.cluster.protocol.api import health as api


@dataclass
class PrometheusMonitor(Monitor):
    """Collects a manager's Prometheus metrics. Most gauges require an unlocked manager."""

    counters: Metrics = field(default_factory=Metrics)
    _gauges: Gauges | None = None

    def measure(self, engine: Engine) -> Engine:
        """Wrap a storage engine so that its transactions and barriers are timed."""
        return measured(engine, self.counters, self.clock)

    def follow(self, parts: MonitoredParts) -> None:
        """Start watching the manager's store, to count deliveries and provide gauges.

        `parts` holds the components that exist only after the manager is unlocked.
        """
        cases, store = parts.cases, parts.cases.requests.store
        receipts = Receipts(store, cases.manager_id, self.counters)
        receipts.follow()
        self._gauges = Gauges(
            store=store,
            engine=parts.engine,
            presence=cases.presence,
            refusals=cases.refusals,
            writability=parts.writability,
            receipts=receipts,
            clock=self.clock,
            certificate_end_s=parts.certificate_end_s,
            count_audit_records=parts.count_audit_records,
            fetch_findings=parts.fetch_findings,
        )

    async def read(self, state: State = State.SERVING) -> bytes:
        """Return the metrics in Prometheus' text format. `state` is the manager's state."""
        gauges = state_gauges(state, ready=self.health()[0])
        if state is State.SERVING and self._gauges is not None:
            gauges += await self._gauges.read()
        return self.counters.render(gauges)

    def create_routes(self, cases: UseCases) -> Router:
        """Return the `/metrics` route for clients that authenticate with a certificate."""
        router = Router()

        @router.file(api.read_metrics)
        async def read_metrics(request: Request) -> Response:
            principal = await cases.edge.last_known_principal(request)
            cases.requests.check(principal, Action.METRICS_READ, Resource("metrics"))
            return _text(await self.read())

        return router

    def create_loopback_routes(self) -> Router:
        """Return the unauthenticated `/metrics` route for the loopback listener."""
        router = Router()

        @router.file(api.read_metrics, head=True)
        async def read_metrics(_request: Request) -> Response:
            return _text(await self.read(self.get_state()))

        return router


def _text(content: bytes) -> Response:
    return Response(content, media_type=CONTENT_TYPE, headers={"cache-control": "no-store"})
