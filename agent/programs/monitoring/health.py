"""Schedules health checks and derives each service's health from the results.

A service's health is *unknown* at first. One successful check makes it *healthy*. It becomes
*unhealthy* when the number of failures in a row reaches the check's `retries` setting.

A result applies only to what was tested. So the health is reset to unknown whenever the service's
settings, secret versions or health check change.

The first check runs one interval after a reset, because an earlier check could pass with the
service's old credential. The next check starts one interval after the previous one has ended. A
service has at most one running check. `service_command` limits how many commands run at once.

The health state is reported when it changes, and again on each new connection to a manager. This
module must not read a clock or do any IO. Source: docs/how-to/services.md#health-checks.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.protocol import wire

MIN_INTERVAL_S: Final = 0.5
MAX_INTERVAL_S: Final = 3600.0


@dataclass(frozen=True, slots=True)
class Basis:
    """What a health result is based on: the check, and the service's settings and secrets.

    If any of these change, earlier results no longer count.
    """

    service_id: str
    name: str
    uid: int
    spec_number: int
    mounted: tuple[wire.VersionKey, ...]
    check: wire.HealthCheck


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one run of a health check.

    `detail` says why the check failed. It never contains the check's output.
    """

    healthy: bool
    detail: str = ""
    is_skipped: bool = False
    """Whether the node is not allowed to run the check."""


@dataclass(slots=True)
class _Watch:
    basis: Basis
    due_s: float
    failures: int = 0
    verdict: Finding | None = None
    reported: tuple[int, bool] | None = None
    """The last health report sent to a manager, as (connection id, whether healthy), or None."""


def basis_of(service: wire.ServiceAssignment) -> Basis | None:
    """Return the service's health check, with the settings and secret versions that it tests.

    Returns None if the service has no health check.
    """
    if service.health is None:
        return None
    return Basis(
        service_id=service.service_id,
        name=service.name,
        uid=service.uid,
        spec_number=service.spec_number,
        mounted=service.sorted_versions,
        check=service.health,
    )


class HealthWatch:
    """Tracks the schedule and the results of the health checks on one node."""

    def __init__(self) -> None:
        self._watches: dict[str, _Watch] = {}
        self._in_flight: set[str] = set()

    def follow(self, services: Iterable[wire.ServiceAssignment], now_s: float) -> tuple[str, ...]:
        """Set the services whose health is tracked.

        Returns the ids of services whose running health check must be cancelled, because the
        service was changed or removed.
        """
        wanted = {b.service_id: b for s in services if (b := basis_of(s)) is not None}
        ended = [i for i, watch in self._watches.items() if wanted.get(i) != watch.basis]
        for service_id in ended:
            del self._watches[service_id]
        for service_id, basis in wanted.items():
            if service_id not in self._watches:
                self._watches[service_id] = _Watch(basis, now_s + _interval_s(basis))
        return tuple(i for i in ended if i in self._in_flight)

    def start_due(self, now_s: float) -> tuple[Basis, ...]:
        """Return the health checks that are due. They count as running until `finish` is called."""
        due = [
            watch
            for service_id, watch in self._watches.items()
            if watch.due_s <= now_s and service_id not in self._in_flight
        ]
        due.sort(key=lambda watch: (watch.due_s, watch.basis.service_id))
        begun = tuple(watch.basis for watch in due)
        self._in_flight.update(basis.service_id for basis in begun)
        return begun

    def finish(self, basis: Basis, finding: Finding | None, now_s: float) -> None:
        """Record the result of a health check. `finding` is None if the check was cancelled."""
        self._in_flight.discard(basis.service_id)
        watch = self._watches.get(basis.service_id)
        if watch is None or watch.basis is not basis:
            return
        watch.due_s = now_s + _interval_s(basis)
        if finding is None:
            return
        watch.failures = 0 if finding.healthy else watch.failures + 1
        if finding.healthy or watch.failures >= max(basis.check.retries, 1):
            watch.verdict = finding

    def reports(self, connection_id: int) -> tuple[wire.HealthReport, ...]:
        """Return the health reports not yet sent on `connection_id`, and mark them as sent."""
        news: list[wire.HealthReport] = []
        for watch in self._watches.values():
            verdict = watch.verdict
            if verdict is not None and watch.reported != (connection_id, verdict.healthy):
                watch.reported = (connection_id, verdict.healthy)
                news.append(_report(watch.basis, verdict))
        return tuple(news)


def _report(basis: Basis, verdict: Finding) -> wire.HealthReport:
    return wire.HealthReport(
        basis.service_id,
        basis.spec_number,
        basis.mounted,
        verdict.healthy,
        verdict.detail,
        verdict.is_skipped,
    )


def _interval_s(basis: Basis) -> float:
    return min(max(basis.check.interval_s, MIN_INTERVAL_S), MAX_INTERVAL_S)
