"""Defines the agent's metrics, and renders them in Prometheus' text format.

This module is imported only if `metrics_listen` is set, because importing `prometheus_client` takes
1.1 MB of memory and 23 ms of CPU time. No metric label contains the name of a secret or service.
Source: docs/how-to/alerts/README.md#metrics.
"""

from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector

from strongroom.agent.counters import APPLY_S, AgentState, Counters

CONTENT_TYPE: Final = CONTENT_TYPE_LATEST
_PREFIX: Final = "strongroom_agent_"


def render(counters: Counters, state: AgentState) -> bytes:
    """Return the agent's metrics and the standard process metrics, in Prometheus' text format."""
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    registry.register(AgentCollector(counters, state))
    return generate_latest(registry)


class AgentCollector(Collector):
    """A Prometheus collector that exports the agent's counters and state."""

    def __init__(self, counters: Counters, state: AgentState) -> None:
        self._counters = counters
        self._state = state

    def collect(self) -> Iterable[Metric]:
        """Yield the agent's counters, histogram and gauges as Prometheus metrics."""
        yield from self._counts()
        yield self._apply_seconds()
        yield from self._gauges()

    def _counts(self) -> Iterable[Metric]:
        counters = self._counters
        for name, text, value in (
            ("links", "Connections opened to managers.", counters.connected),
            ("sessions_lost", "Sessions lost or not opened.", counters.lost),
            (
                "leases_lapsed",
                "How often a lease ended and files were removed.",
                counters.lapsed,
            ),
        ):
            yield CounterMetricFamily(_PREFIX + name, text, value=value)

    def _apply_seconds(self) -> Metric:
        bounds = [*map(str, APPLY_S), "+Inf"]
        buckets = list(zip(bounds, accumulate(self._counters.apply_counts), strict=True))
        return HistogramMetricFamily(
            _PREFIX + "apply_seconds",
            "Time to apply a change.",
            buckets=buckets,
            sum_value=self._counters.apply_total_s,
        )

    def _gauges(self) -> Iterable[Metric]:
        state = self._state
        for name, text, value in (
            ("in_session", "Whether a manager's assignments are in force.", state.in_session),
            ("since_applied_seconds", "Age of the last applied change.", state.since_applied_s),
            ("services", "Services with files on this node.", state.services),
            ("files", "Files in place.", state.files),
            ("files_lapsed", "Files removed until their lease is renewed.", state.files_lapsed),
            (
                "lease_seconds_left",
                "Time left of the node's lease; negative after its end.",
                state.lease_left_s,
            ),
            (
                "certificate_seconds_left",
                "Time until the node's certificate ends.",
                state.certificate_left_s,
            ),
            (
                "certificate_faults",
                "Services whose certificate is missing or could not be renewed.",
                state.certificate_faults,
            ),
        ):
            if value is not None:
                yield GaugeMetricFamily(_PREFIX + name, text, value=float(value))
