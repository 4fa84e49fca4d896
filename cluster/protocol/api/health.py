"""Health checks and metrics."""

from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import operation


class Liveness(TypedDict):
    """The process is running."""

    live: bool


class Readiness(TypedDict):
    """Whether a manager can serve, and if not, why."""

    ready: bool
    reason: str


@operation("GET", "/healthz", listener="join")
def check_liveness() -> Liveness:
    """Respond that the process is running. The metrics listener serves this too."""


@operation("GET", "/readyz", listener="join", other_statuses={503: "The manager is not ready."})
def check_readiness() -> Readiness:
    """Show whether this manager can serve: unlocked, quorum, records writable, store intact. The
    metrics listener serves this too."""


@operation("GET", "/metrics", media_type="text/plain")
def read_metrics() -> bytes:
    """Show this manager's metrics in Prometheus' text format. The metrics listener serves this too,
    without a certificate and while the manager is locked."""
