"""The code that all duties share: a reconciliation loop, conditional writes, and clocks.

Every pass of the loop compares the stored state with the desired state. So the next pass repairs a
missed change or a failed write.

Delays are measured from wall-clock timestamps in records, so that another manager can take over. A
timestamp from a clock that was ahead would make a delay too long. `RecordClocks` prevents that, and
never makes a delay too short. At worst, the delay starts again when another manager takes over.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, Protocol

import msgspec

from strongroom.cluster.control.policy import Action, Principal, Resource, authorize
from strongroom.cluster.control.rules.rights.record_changes import with_changes
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.ids import ManagerId
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Step, Write
from strongroom.cluster.store.suspensions import RETRY_S
from strongroom.cluster.store.view import View, ViewChange


class Pause(NamedTuple):
    """How long a reconciliation loop waits before its next pass."""

    wait_s: float
    """The maximum time to wait for a store change before the loop runs again anyway."""
    debounce_s: float = 0.0
    """An extra delay after the loop wakes up, so that one pass handles a burst of changes."""


SUSPENDED: Final = Pause(RETRY_S, debounce_s=0.5)
"""The pause of a reconciliation loop whose work is suspended because a record is damaged.

After this pause, the loop tries again.
"""


class ReconcileLoop:
    """Calls `reconcile` repeatedly; each call returns how long to pause before the next."""

    def __init__(
        self,
        view: View,
        concerns: Callable[[ViewChange], bool],
        reconcile: Callable[[], Awaitable[Pause]],
    ) -> None:
        """Create the loop; `concerns` returns whether a store change should wake the loop."""
        self._view = view
        self._concerns = concerns
        self._reconcile = reconcile
        self._changed = asyncio.Event()
        self.timed_out = False
        """Whether the loop was last woken by its timeout, and not by a store change or `wake`."""

    async def run(self) -> None:
        """Reconcile until cancelled. Any error other than IntegrityError ends the loop."""
        unsubscribe = self._view.subscribe(self._notice)
        try:
            while True:
                self._changed.clear()
                pause = SUSPENDED
                with self._view.suspensions.skip_if_damaged():
                    pause = await self._reconcile()
                self.timed_out = not await self._wait(pause.wait_s)
                await asyncio.sleep(pause.debounce_s)
        finally:
            unsubscribe()

    def wake(self) -> None:
        """Start the next pass without waiting for a change, once the current pass has ended."""
        self._changed.set()

    def _notice(self, change: ViewChange) -> None:
        if self._concerns(change):
            self.wake()

    async def _wait(self, wait_s: float) -> bool:
        try:
            async with asyncio.timeout(wait_s):
                return await self._changed.wait()
        except TimeoutError:
            return False


def changes_of(*kinds: Kind) -> Callable[[ViewChange], bool]:
    """Return a predicate that is true if a change affects a record of one of these kinds."""
    return lambda change: any(changed.kind in kinds for changed in change.changed)


@dataclass(frozen=True, slots=True)
class DutyHolder:
    """Gives the duties what they need from the manager that was elected to run them.

    That includes the store, the clock, and the manager's identity for the audit log.
    """

    store: SealedStore
    clock: Clock
    principal: Principal
    guarded: Callable[[Write], Write]
    """A function that makes a write conditional on this manager still being elected for duties."""
    alive: Callable[[], Collection[ManagerId]]
    """A function that returns the ids of the running managers."""

    def write(
        self,
        steps: Iterable[Step],
        action: Action,
        resource: Resource,
        detail: str = "",
        request_id: str = "",
        mentioned: Iterable[str] = (),
    ) -> Write:
        """Build a store transaction from the operations in `steps`, without committing it.

        The transaction fails if another manager has taken over the duties. It includes an audit
        entry made from `action`, `resource` and `detail`. `request_id` identifies the operator's
        request that caused the write, if any. `mentioned` are the objects that `detail` names.
        """
        entry = authorize(self.principal, action, resource, self.clock.now(), detail)
        entry = msgspec.structs.replace(
            entry.with_subjects(mentioned=mentioned), request_id=request_id
        )
        steps = tuple(steps)
        return self.guarded(Write(steps, (with_changes(entry, steps),)))


class Commit(Protocol):
    """A function that commits `steps`, but only while this manager is elected for the duty."""

    async def __call__(
        self, steps: Sequence[Step], action: Action, detail: str, mentioned: Iterable[str] = ()
    ) -> None:
        """Commit `steps`. The other arguments describe them in the audit log."""


@dataclass(slots=True)
class RecordClocks:
    """Keeps a timestamp in the future from stalling a duty.

    Suppose that a duty must wait one minute after the time in a record, but a wrong clock wrote a
    time that is a day ahead. This class then gives the record its own clock, which starts at the
    recorded time. The wait thus takes a minute instead of a day.
    """

    clock: Clock
    _ahead: dict[str, tuple[float, float]] = field(default_factory=dict)
    """The clocks of the records with future timestamps.

    Maps a record's id to the last result of `now_s` and the monotonic time of that call.
    """

    def now_s(self, record_id: str, newest_s: float | None) -> float:
        """Return the current Unix time, for comparison with the timestamps in a record.

        This is normally the wall-clock time. But if the record's newest timestamp (`newest_s`) is
        in the future, the record gets its own clock, which starts at that timestamp.
        """
        calendar_s, monotonic_s = self.clock.now_s(), self.clock.monotonic_s()
        if newest_s is None or newest_s <= calendar_s:
            self._ahead.pop(record_id, None)
            return calendar_s
        last_s, at_s = self._ahead.get(record_id, (newest_s, monotonic_s))
        # Never goes back: otherwise a target that comes and goes, or a new one in each round,
        # would restart the wait every time.
        own_s = max(newest_s, last_s + monotonic_s - at_s)
        self._ahead[record_id] = own_s, monotonic_s
        return own_s

    def keep_only(self, record_ids: Collection[str]) -> None:
        """Forget the clocks of all records that are not in `record_ids`."""
        self._ahead = {
            record_id: at for record_id, at in self._ahead.items() if record_id in record_ids
        }
