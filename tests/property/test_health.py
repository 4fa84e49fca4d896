"""Health reports match the check results, in any order of changes, results and reconnects."""

from collections import Counter

import msgspec
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from strongroom.agent.programs.monitoring.health import MIN_INTERVAL_S, Basis, Finding, HealthWatch
from strongroom.cluster.protocol.wire import HealthCheck, ServiceAssignment
from tests.harness.fakes.scripted_peer import build_service_assignment

NAMES = ["red", "blue"]
RETRIES = 2
CHECK = HealthCheck("exec", ("/bin/check",), interval_s=1.0, retries=RETRIES)

names = st.sampled_from(NAMES)


def build_checked_service(name: str, version: int) -> ServiceAssignment:
    return msgspec.structs.replace(build_service_assignment(name, ("a", version)), health=CHECK)


class Node(RuleBasedStateMachine):
    """A state machine that tests `HealthWatch`, which tracks the health checks of a node's
    services.

    Its health reports must match those of a simple model that remembers every check result.
    """

    def __init__(self) -> None:
        super().__init__()
        self.watch = HealthWatch()
        self.now_s = 0.0
        self.link = 1
        self.services: dict[str, ServiceAssignment] = {}
        self.changed_at: dict[str, float] = {}
        self.results: dict[str, list[bool]] = {}
        """Each service's check results since the service last changed."""
        self.in_flight: list[tuple[Basis, int]] = []
        """The running checks, each with its service's change count at the start of the check."""
        self.changes: Counter[str] = Counter()
        self.reported: dict[str, tuple[int, bool]] = {}

    @rule(name=names, version=st.integers(1, 2))
    def place(self, name: str, version: int) -> None:
        if self.services.get(name) != build_checked_service(name, version):
            self._changed(name)
        self.services[name] = build_checked_service(name, version)
        self._follow()

    @rule(name=names)
    def remove(self, name: str) -> None:
        if self.services.pop(name, None) is not None:
            self._changed(name)
        self._follow()

    @rule(seconds=st.sampled_from([0.25, 0.5, 1.0, 30.0]))
    def wait(self, seconds: float) -> None:
        self.now_s += seconds
        for basis in self.watch.start_due(self.now_s):
            name = basis.name
            assert self.now_s - self.changed_at[name] >= MIN_INTERVAL_S
            assert basis.mounted[0].version == self.services[name].files[0].version
            self.in_flight.append((basis, self.changes[name]))

    @rule(place=st.integers(0, 1), healthy=st.sampled_from([True, False, None]))
    def finish_check(self, place: int, healthy: bool | None) -> None:
        if place < len(self.in_flight):
            basis, change = self.in_flight.pop(place)
            finding = None if healthy is None else Finding(healthy, "" if healthy else "no")
            self.watch.finish(basis, finding, self.now_s)
            if healthy is not None and change == self.changes[basis.name]:
                self.results.setdefault(basis.name, []).append(healthy)

    @rule(healthy=st.booleans())
    def run_all_checks(self, healthy: bool) -> None:
        self.wait(30.0)
        while self.in_flight:
            self.finish_check(0, healthy)

    @rule()
    def reconnect(self) -> None:
        self.link += 1

    @rule()
    def report(self) -> None:
        for report in self.watch.reports(self.link):
            name = report.service_id.removeprefix("id-")
            assert report.mounted[0].version == self.services[name].files[0].version
            assert self.reported.get(name) != (self.link, report.healthy), "told twice"
            self.reported[name] = (self.link, report.healthy)
        for name in self.services:
            verdict = _compute_health(self.results.get(name, []))
            assert verdict is None or self.reported.get(name) == (self.link, verdict)
            assert verdict is not None or name not in self.reported

    @invariant()
    def each_service_runs_at_most_one_check(self) -> None:
        busy = Counter(basis.name for basis, _ in self.in_flight)
        assert set(busy.values()) <= {1}

    def _changed(self, name: str) -> None:
        self.changes[name] += 1
        self.changed_at[name] = self.now_s
        self.results.pop(name, None)
        self.reported.pop(name, None)

    def _follow(self) -> None:
        given_up = self.watch.follow(self.services.values(), self.now_s)
        assert set(given_up) <= {basis.service_id for basis, _ in self.in_flight}


def _compute_health(results: list[bool]) -> bool | None:
    """Return whether a service is healthy after these health check results, or None if undecided.

    One success makes it healthy, and `RETRIES` failures in a row make it unhealthy.
    """
    verdict: bool | None = None
    for count in range(1, len(results) + 1):
        if results[count - 1]:
            verdict = True
        elif count >= RETRIES and not any(results[count - RETRIES : count]):
            verdict = False
    return verdict


TestNode = Node.TestCase
