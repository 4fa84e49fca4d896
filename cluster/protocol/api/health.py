"""Health checks and metrics."""

from typing import TypedDict

from strongroom.cluster.protocol.api.declaration import operation


class Liveness(TypedDict):
    """The response of the liveness check, which confirms that the manager process is running."""

    live: bool


class Readiness(TypedDict):
    """Whether a manager can serve, and if not, why."""

    ready: bool
    reason: str


@operation("GET", "/healthz", listener="join")
def check_liveness() -> Liveness:
    """Confirm that the manager process is running. Also served on the metrics port."""


@operation("GET", "/readyz", listener="join", other_statuses={503: "The manager is not ready."})
def check_readiness() -> Readiness:
    """Show whether this manager is ready to serve requests.

    A ready manager is unlocked, has a quorum, can write to the store and has no damaged records.
    This path is also served on the metrics port.
    """


@operation("GET", "/metrics", media_type="text/plain")
def read_metrics() -> bytes:
    """Show this manager's metrics in Prometheus' text format.

    This path is also served on the metrics port, where it needs no client certificate and works
    even while the manager is locked.
    """
