"""Makes a manager whose system clock is wrong use the time of the majority of managers.

One manager sets an expiry time, and another manager may check it. A single wrong clock could thus
produce certificates that are already expired. The managers therefore compare their system clocks,
and read the time only through a `ClusterClock`:

- If a majority agrees on a different time, it returns the majority's time.
- If the system clock jumps, it ignores the jump until the next comparison.
- Otherwise it returns the system time, even if no majority agrees.

Clocks are compared by their *origin*: the time that a clock would have shown when this machine
booted. Unlike the current time, the origin stays constant until somebody sets the clock. Source:
ADR 0035.
"""

import asyncio
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final, NamedTuple

import structlog
from starlette.types import ASGIApp, Receive, Scope, Send

from strongroom.cluster.control.rules.findings import about, weak
from strongroom.cluster.host.system import Clock
from strongroom.cluster.manager.timekeeping import time_requests
from strongroom.cluster.protocol.api.status import Finding
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.view import View

log = structlog.get_logger(__name__)

TOLERANCE_S: Final = 10.0
"""The largest difference at which two clocks count as agreeing."""
TIMEOUT_S: Final = 2.0
"""The timeout for asking another manager for the time.

A response can be this old when it arrives, so the timeout also limits the measuring error.
"""
COMPARE_S: Final = 10.0
RETRY_S: Final = 1.0
"""The interval between clock comparisons while no majority agrees with the local clock."""
REMEMBER_S: Final = 900.0
"""How long to remember another manager's clock after that manager becomes unreachable.

A manager that is merely restarting thus keeps its vote on the correct time.
"""
START_S: Final = 15.0
"""How long a starting manager waits for a majority to agree on the time.

It runs no duties while it waits. The wait gives the other managers time to start too.
"""
FEWEST_TO_OUTVOTE: Final = 3


def agree(first_s: float, second_s: float) -> bool:
    """Return whether two timestamps differ by at most `TOLERANCE_S`."""
    return abs(first_s - second_s) <= TOLERANCE_S


def find_majority(origins_s: Sequence[float], managers: int) -> float | None:
    """Return the first clock reading that a majority of the managers agrees with, or None.

    Each reading in `origins_s` is this machine's boot time according to one manager's clock.
    `managers` is the total number of managers, including those that gave no reading.
    """
    for origin_s in origins_s:
        if 2 * sum(agree(origin_s, other_s) for other_s in origins_s) > managers:
            return origin_s
    return None


@dataclass
class ClusterClock(Clock):
    """A clock that uses the managers' agreed time whenever the machine's clock differs from it."""

    machine: Clock
    origin_s: float | None = None
    """This machine's boot time in Unix seconds, according to the managers' agreed time.

    If None, the system clock is used without correction.
    """

    def now_s(self) -> float:
        """Return the cluster's time in Unix seconds."""
        machine_s = self.machine.now_s()
        return machine_s - self._compute_skew_s(machine_s)

    def skew_s(self) -> float:
        """Return how many seconds the system clock is ahead of the cluster's time."""
        return self._compute_skew_s(self.machine.now_s())

    def monotonic_s(self) -> float:
        """Return the value of this machine's monotonic clock, in seconds."""
        return self.machine.monotonic_s()

    def boottime_s(self) -> float:
        """Return the number of seconds since this machine booted."""
        return self.machine.boottime_s()

    def _compute_skew_s(self, machine_s: float) -> float:
        if self.origin_s is None:
            return 0.0
        expected_s = self.origin_s + self.machine.boottime_s()
        return 0.0 if agree(machine_s, expected_s) else machine_s - expected_s


class _Reading(NamedTuple):
    origin_s: float
    at_s: float
    """When the reading was taken, in seconds since this machine's boot."""


@dataclass(slots=True)
class ClockWatch:
    """Compares the managers' clocks, and sets this manager's `ClusterClock`."""

    clock: ClusterClock
    view: View
    manager_id: str
    is_outvoted: bool = False
    """Whether a majority of managers agrees on a time that differs from the local clock."""
    _readings: dict[str, _Reading] = field(default_factory=dict)
    """The last reading of each manager's clock, including this manager's, by manager id."""
    _has_majority: bool = False
    _starts_until_s: float = math.inf
    _compared_at_s: float = -math.inf
    _compared_managers: int = 0
    _comparing: asyncio.Lock = field(default_factory=asyncio.Lock)

    async def run(self, on_change: Callable[[], None]) -> None:
        """Compare the managers' clocks periodically, until cancelled.

        Calls `on_change` when the offset between the system clock and the cluster's time changes.
        """
        reported_s = 0.0
        while True:
            is_confirmed = self._has_majority and not (self.is_outvoted or self._is_in_doubt())
            is_recent = self.clock.boottime_s() - self._compared_at_s < COMPARE_S
            if not (is_confirmed and is_recent and self._compared_managers == len(self._managers)):
                await self.compare()
            if not agree(self.clock.skew_s(), reported_s):
                reported_s = self.clock.skew_s()
                log.warning("clock.skew_changed", ahead_s=round(reported_s))
                on_change()
            await asyncio.sleep(RETRY_S)

    async def compare(self) -> None:
        """Read all clocks, and decide which time this manager uses."""
        called_at_s = self.clock.boottime_s()
        async with self._comparing:
            if self._compared_at_s > called_at_s:
                return  # many requests can wait for the same comparison
            self._compared_at_s, managers = self.clock.boottime_s(), self._managers
            others = [manager for manager in managers if manager.id != self.manager_id]
            readings = await asyncio.gather(*map(self._read, others))
            # The own clock comes first, so that it is chosen whenever a majority agrees with it.
            self._readings = {self.manager_id: self._reading_of(self.clock.machine.now_s())} | {
                manager.id: reading
                for manager, reading in zip(others, readings, strict=True)
                if reading is not None
            }
            self._compared_managers = len(managers)
            self._choose_time()

    def allows_duties(self) -> bool:
        """Return whether the system clock is trustworthy enough for this manager to run duties.

        The result is False if a majority of managers has a different time. It is also False at
        startup, while the manager waits to compare clocks. `ClusterClock` cannot compensate,
        because hooks and OpenSSL read the system clock directly.
        """
        return not self.is_outvoted and self.clock.boottime_s() >= self._starts_until_s

    def wrap(self, app: ASGIApp) -> ASGIApp:
        """Wrap `app` in middleware that helps the managers to compare their clocks.

        It adds the system time to responses from `/healthz`, for other managers to read. If the
        system clock is in doubt, for example after a jump, other requests wait for a new
        comparison.
        """

        async def serve(scope: Scope, receive: Receive, send: Send) -> None:
            if scope.get("path") == time_requests.PATH:
                send = time_requests.add_time(send, self.clock.machine)
            elif self._is_in_doubt():
                await self.compare()
            await app(scope, receive, send)

        return serve

    def findings(self) -> Iterator[Finding]:
        """Yield a status warning for each manager whose clock differs from the cluster's time."""
        names = {manager.id: manager.name for manager in self._managers}
        used_s = self._reading_of(self.clock.now_s()).origin_s
        reference = "the majority's"
        if not self._has_majority:
            reference = f"that of {names.get(self.manager_id)}, and no majority agrees on the time"
        for manager_id, (origin_s, _) in self._readings.items():
            if manager_id in names and not agree(origin_s, used_s):
                difference_s = abs(origin_s - used_s)
                yield weak(
                    Code.CLOCK_DIFFERS,
                    f"the clock of manager {names[manager_id]} is {difference_s:.0f} s "
                    f"({difference_s / 3_600:.1f} hours) "
                    f"{'ahead of' if origin_s > used_s else 'behind'} {reference}",
                    about("cluster"),
                    step="correct the time, and run chrony or timesyncd on every manager",
                )

    @property
    def _managers(self) -> list[ManagerRecord]:
        records = (stored.record for stored in self.view.managers.intact())
        return [record for record in records if record.state is ManagerState.ACTIVE]

    def _is_in_doubt(self) -> bool:
        """Return whether the system clock has jumped, or is not yet verified against peers."""
        if self.clock.boottime_s() < self._starts_until_s:
            return True
        current = self._reading_of(self.clock.machine.now_s())
        return not agree(current.origin_s, self._readings[self.manager_id].origin_s)

    def _reading_of(self, time_s: float) -> _Reading:
        at_s = self.clock.boottime_s()
        return _Reading(time_s - at_s, at_s)

    async def _read(self, manager: ManagerRecord) -> _Reading | None:
        """Ask `manager` for its time, and return the reading or None.

        If the request fails, a recent earlier reading is reused. That reading must agree with the
        cluster's time.
        """
        asked_at_s = self.clock.boottime_s()
        with suppress(*time_requests.FAILURES):
            async with asyncio.timeout(TIMEOUT_S):
                reading = self._reading_of(await time_requests.fetch_time_s(self.view, manager))
            if reading.at_s - asked_at_s <= TIMEOUT_S:  # this process may have been paused
                return reading
        last, used_s = self._readings.get(manager.id), self.clock.origin_s
        if last is None or used_s is None or asked_at_s - last.at_s > REMEMBER_S:
            return None
        return last if agree(last.origin_s, used_s) else None

    def _choose_time(self) -> None:
        own, before_s = self._readings[self.manager_id], self.clock.origin_s
        origins_s = [reading.origin_s for reading in self._readings.values()]
        majority_s = find_majority(origins_s, self._compared_managers)
        self._has_majority = majority_s is not None
        self.is_outvoted = majority_s not in {None, own.origin_s}
        wait_s = 0.0
        if self._compared_managers < FEWEST_TO_OUTVOTE:
            self.clock.origin_s = None
        elif majority_s is None:
            self.clock.origin_s, wait_s = own.origin_s, START_S
        elif before_s is None or abs(majority_s - before_s) > TIMEOUT_S:
            # A smaller change may be an error of the reading, and would make the time go back.
            self.clock.origin_s = majority_s
        self._starts_until_s = min(self._starts_until_s, own.at_s + wait_s)
