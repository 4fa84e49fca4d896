"""Schedules health checks and derives each service's health from the results (pure).

Theory of operation
-------------------
Every mounted service with a check has a *watch*. The watch belongs to one combination of service,
spec, versions and check. It starts as unknown. If any part of the combination changes, a new watch
starts, so a result never counts for other versions than the tested ones.

    unknown    --success-->  healthy      --`retries` failures in a row-->  unhealthy
    unknown    --`retries` failures in a row-->  unhealthy                  --success-->  healthy

The first check runs one interval after the change: before that, a service that still uses its old
credential would succeed. The next check starts one interval after the previous one has ended. A
service has at most one running check. `agent.programs.service_command` limits how many commands run
at once.

Each verdict is reported once per connection, because the manager of a new connection may not know
it. Must not read a clock or do any IO. Source: docs/how-to/services.md#health-checks.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from strongroom.agent.session.assignments import version_key
from strongroom.cluster.protocol import wire

MIN_INTERVAL_S: Final = 0.5
MAX_INTERVAL_S: Final = 3600.0


@dataclass(frozen=True, slots=True)
class Basis:
    """The service, spec, versions and check to which a health result applies."""

    service_id: str
    name: str
    uid: int
    spec_number: int
    mounted: tuple[wire.VersionKey, ...]
    check: wire.HealthCheck


@dataclass(frozen=True, slots=True)
class Finding:
    """The result of one check. `detail`: the reason of a failure, never the check's output."""

    healthy: bool
    detail: str = ""


@dataclass(slots=True)
class _Watch:
    basis: Basis
    due_s: float
    failures: int = 0
    verdict: Finding | None = None
    reported: tuple[int, bool] | None = None
    """The last report: the connection, and whether the service was healthy."""


def basis_of(service: wire.ServiceAssignment) -> Basis | None:
    """Return the basis for a mounted service; None if it has no check."""
    if service.health is None:
        return None
    return Basis(
        service_id=service.service_id,
        name=service.name,
        uid=service.uid,
        spec_number=service.spec_number,
        mounted=tuple(sorted({version_key(file) for file in service.files}, key=_order)),
        check=service.health,
    )


class HealthWatch:
    """Tracks the schedule and the results of the health checks on one node."""

    def __init__(self) -> None:
        self._watches: dict[str, _Watch] = {}
        self._in_flight: set[str] = set()

    def follow(self, services: Iterable[wire.ServiceAssignment], now_s: float) -> tuple[str, ...]:
        """Track these mounted services; return the ids of those with an obsolete running check."""
        wanted = {b.service_id: b for s in services if (b := basis_of(s)) is not None}
        ended = [i for i, watch in self._watches.items() if wanted.get(i) != watch.basis]
        for service_id in ended:
            del self._watches[service_id]
        for service_id, basis in wanted.items():
            if service_id not in self._watches:
                self._watches[service_id] = _Watch(basis, now_s + _interval_s(basis))
        return tuple(i for i in ended if i in self._in_flight)

    def start_due(self, now_s: float) -> tuple[Basis, ...]:
        """Return the checks to start now; each counts as running until `finish`."""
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
        """Record the result of a check from `start_due`; None: it was cancelled."""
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
        """Return the verdicts not sent on this connection yet, and mark them as sent."""
        news: list[wire.HealthReport] = []
        for watch in self._watches.values():
            verdict = watch.verdict
            if verdict is not None and watch.reported != (connection_id, verdict.healthy):
                watch.reported = (connection_id, verdict.healthy)
                news.append(_report(watch.basis, verdict))
        return tuple(news)


def _report(basis: Basis, verdict: Finding) -> wire.HealthReport:
    return wire.HealthReport(
        basis.service_id, basis.spec_number, basis.mounted, verdict.healthy, verdict.detail
    )


def _interval_s(basis: Basis) -> float:
    return min(max(basis.check.interval_s, MIN_INTERVAL_S), MAX_INTERVAL_S)


def _order(key: wire.VersionKey) -> tuple[str, int]:
    return (key.secret_id, key.version)
