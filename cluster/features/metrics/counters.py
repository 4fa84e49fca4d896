"""A manager's counters and histograms, and their output in Prometheus' text format.

Gauges are read from the manager's state at each scrape, and passed to `render`.

Metric labels have only fixed values, such as route templates and states. They never contain text
from a client. They never contain an object's name either, because names are confidential.
Reference: docs/how-to/alerts/README.md#metrics.
"""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Final

from prometheus_client import CollectorRegistry, Counter, Histogram, ProcessCollector
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.registry import Collector

from strongroom.cluster.api.request_log import RequestCounters

CONTENT_TYPE: Final = CONTENT_TYPE_LATEST
METHODS: Final = frozenset({"GET", "POST", "PUT", "PATCH", "DELETE"})
_REQUEST_S: Final = (0.002, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5, 10.0)
_ENGINE_S: Final = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5, 10.0)
_DELIVERY_S: Final = (0.025, 0.05, 0.1, 0.25, 1.0, 5.0, 30.0, 300.0)
_OPERATIONS: Final = (2, 4, 8, 16, 32, 64, 128)


@dataclass(frozen=True, slots=True)
class Gauge:
    """A Prometheus gauge, with its help text and current readings.

    For example, with the `label` "state", `values` could be `{"ready": 3, "down": 1}`. A gauge
    without a label has one reading, under the key "". Several labels are separated by commas, and
    so are their values.
    """

    name: str
    help: str
    values: Mapping[str, float]
    label: str = ""


class Metrics(RequestCounters):
    """The counters and histograms of one process; counting takes a few microseconds."""

    def __init__(self) -> None:
        self._registry = CollectorRegistry()
        ProcessCollector(registry=self._registry)
        counter = partial(Counter, registry=self._registry)
        histogram = partial(Histogram, registry=self._registry)
        self._requests = counter(
            "strongroom_requests",
            "HTTP requests answered, by the route's template.",
            ("listener", "method", "route", "status"),
        )
        self._request_s = histogram(
            "strongroom_request_seconds",
            "Time to answer a request.",
            ("listener", "method", "route"),
            buckets=_REQUEST_S,
        )
        # Cached because the lookup by labels costs more than the counting. The cache stays small:
        # there are few templates and statuses.
        self._request_metrics: dict[tuple[str, str, str, int], tuple[Counter, Histogram]] = {}
        self._refused = counter(
            "strongroom_refused",
            "Connections and requests refused before any work, by reason.",
            ("listener", "reason"),
        )
        self._transaction_s = histogram(
            "strongroom_engine_transaction_seconds",
            "Time of an engine transaction; refused: a compare failed.",
            ("outcome",),
            buckets=_ENGINE_S,
        )
        self._operations = histogram(
            "strongroom_engine_transaction_operations",
            "Operations in one transaction.",
            buckets=_OPERATIONS,
        )
        self._barrier_s = histogram(
            "strongroom_engine_barrier_seconds",
            "Time of a barrier (a read by quorum); outcome: done, failed.",
            ("outcome",),
            buckets=_ENGINE_S,
        )
        self._deliveries = counter(
            "strongroom_deliveries", "Versions that this manager issued to a node for a service."
        )
        self._delivery_s = histogram(
            "strongroom_delivery_seconds",
            "Time from a receipt of this manager to the agent's acknowledgement.",
            buckets=_DELIVERY_S,
        )

    def request(self, listener: str, method: str, route: str, status: int, took_s: float) -> None:
        """Record a completed HTTP request and its duration.

        `route` is the path template that matched, or empty if no route matched.
        """
        known = method if method in METHODS and route else "other"
        key = (listener, known, route, status)
        counted = self._request_metrics.get(key)
        if counted is None:
            counted = self._request_metrics[key] = (
                self._requests.labels(listener, known, route, str(status)),
                self._request_s.labels(listener, known, route),
            )
        counted[0].inc()
        counted[1].observe(took_s)

    def refusing(self, listener: str, reasons: Iterable[str]) -> Callable[[str], None]:
        """Set up the refusal counters of `listener`, and return a function to increment them.

        Call the function with one of `reasons` whenever a connection or request is refused. All
        counters are created now, so that they are exported as 0 before the first refusal.
        """
        by_reason = {reason: self._refused.labels(listener, reason) for reason in reasons}
        return lambda reason: by_reason[reason].inc()

    def transaction(self, outcome: str, operations: int, took_s: float) -> None:
        """Record the outcome, size and duration of a storage engine transaction."""
        self._transaction_s.labels(outcome).observe(took_s)
        self._operations.observe(operations)

    def barrier(self, outcome: str, took_s: float) -> None:
        """Record the outcome and duration of a barrier, a quorum read of the latest revision."""
        self._barrier_s.labels(outcome).observe(took_s)

    def delivered(self) -> None:
        """Count a version that this manager sent to a node."""
        self._deliveries.inc()

    def acknowledged(self, took_s: float) -> None:
        """Record how long a node took to acknowledge a secret version from this manager."""
        self._delivery_s.observe(max(0.0, took_s))

    def render(self, gauges: Iterable[Gauge] = ()) -> bytes:
        """Return all metrics as text."""
        current = CollectorRegistry()
        current.register(_GaugeCollector(tuple(gauges)))
        return generate_latest(self._registry) + generate_latest(current)


class _GaugeCollector(Collector):
    """Passes gauges to the Prometheus library."""

    def __init__(self, gauges: tuple[Gauge, ...]) -> None:
        self._gauges = gauges

    def collect(self) -> Iterable[Metric]:
        for gauge in self._gauges:
            labels = gauge.label.split(",") if gauge.label else ()
            family = GaugeMetricFamily(gauge.name, gauge.help, labels=labels)
            for value, reading in gauge.values.items():
                family.add_metric(value.split(",") if gauge.label else (), reading)
            yield family
