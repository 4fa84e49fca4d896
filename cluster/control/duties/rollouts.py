"""Advances open rollouts, step by step.

Part of the placement duty. Level-triggered: each round decides from the records and the clock. Each
step is one transaction, so the next holder of the duty never finds half a step.
"""

from collections.abc import Awaitable, Callable, Collection, Container, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec
import structlog

from strongroom.cluster.control.duties.reconcile_loop import RecordClocks
from strongroom.cluster.control.policy import Action
from strongroom.cluster.control.rules.damage import check_sessions_possible
from strongroom.cluster.control.rules.rollout_steps import due_s, newest_s, rollback_steps, step
from strongroom.cluster.control.rules.rollouts import facts_of
from strongroom.cluster.protocol.errors import Conflict, InvalidReference, StaleVersion
from strongroom.cluster.store.records import Kind, RolloutRecord, RolloutState
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import Stored, View
from strongroom.cluster.system import Clock

log = structlog.get_logger(__name__)

ROLLOUTS_PER_WRITE: Final = 8
RECHECK_S: Final = 60.0
_JUDGED: Final = frozenset(
    {
        Kind.SERVICE,
        Kind.NODE,
        Kind.NODE_STATUS,
        Kind.TASK,
        Kind.TASK_STATUS,
        Kind.ROLLOUT,
        Kind.SECRET,
    }
)

Commit = Callable[[Sequence[Step], Action, str], Awaitable[None]]
"""Commits steps with the campaign's guard, an audit action and its detail."""


@dataclass(slots=True)
class RolloutDuty:
    """The rounds of the placement duty that concern rollouts."""

    store: SealedStore
    clock: Clock
    commit: Commit
    is_due: bool = True
    open_targets: int = 0
    """The number of targets of all open rollouts."""
    judging_s: float = 0.0
    """How long the last round took to decide; `PlacementDuty` pauses accordingly and resets it."""
    _look_at_s: float | None = None
    """Monotonic time."""
    _times: RecordClocks = field(init=False)

    def __post_init__(self) -> None:
        self._times = RecordClocks(self.clock)

    def notice(self, kinds: Collection[Kind]) -> None:
        """Note which kinds of records changed."""
        self.is_due |= not _JUDGED.isdisjoint(kinds)

    def look_again(self) -> None:
        """Make the next round check all rollouts."""
        self.is_due = True

    def next_look_s(self) -> float:
        """Return in how many seconds a rollout is due even if nothing is reported."""
        if self._look_at_s is None:
            return RECHECK_S
        return min(max(self._look_at_s - self.clock.monotonic_s(), 0.0), RECHECK_S)

    async def round(self, settled: Container[str]) -> None:
        """Take every step that is due; `settled`: services with nothing left to place or move."""
        monotonic_s = self.clock.monotonic_s()
        if not self.is_due and (self._look_at_s is None or monotonic_s < self._look_at_s):
            return
        self.is_due = False
        self._look_at_s = None
        view = self.store.view
        open_ones = [s for s in view.rollouts.values() if s.record.finished_at is None]
        self.open_targets = sum(len(stored.record.targets) for stored in open_ones)
        self._times.keep_only({stored.record.id for stored in open_ones})
        if not open_ones:
            return
        # A task that gets nothing because of damage must not fail its rollout.
        check_sessions_possible(view)
        started_s = self.clock.monotonic_s()
        facts = facts_of(view, settled)
        after: list[tuple[Stored[RolloutRecord], RolloutRecord]] = []
        for stored in open_ones:
            if view.services_with_damage(target.service_id for target in stored.record.targets):
                continue
            now_s = self._times.now_s(stored.record.id, newest_s(stored.record))
            with view.suspensions.skip_if_damaged("rollouts"):
                rollout = step(stored.record, facts, now_s)
                after.append((stored, rollout))
                if (due := due_s(rollout, now_s)) is not None:
                    self._look_by(monotonic_s + due - now_s)
        self.judging_s = self.clock.monotonic_s() - started_s
        try:
            await self._write(view, after, self.clock.now_s())
        except BaseException:
            # Whatever failed, the next round checks these again.
            self.is_due = True
            raise

    async def _write(
        self,
        view: View,
        after: Sequence[tuple[Stored[RolloutRecord], RolloutRecord]],
        now_s: float,
    ) -> None:
        plain: list[Step] = []
        for stored, rollout in after:
            if _begins_rollback(stored.record, rollout):
                with view.suspensions.skip_if_damaged("rollouts"):
                    await self._roll_back(view, stored, rollout, now_s)
            elif rollout != stored.record:
                plain.append(Replace(stored, rollout))
                _log_state(stored.record, rollout)
        for start in range(0, len(plain), ROLLOUTS_PER_WRITE):
            await self.commit(plain[start : start + ROLLOUTS_PER_WRITE], Action.ROLLOUT_UPDATE, "")

    async def _roll_back(
        self, view: View, stored: Stored[RolloutRecord], after: RolloutRecord, now_s: float
    ) -> None:
        """Begin the rollback of a rollout; if it cannot be rolled back, pause it."""
        try:
            steps = rollback_steps(view, stored, after.reason, now_s)
            detail = f"{after.name} rolled back"
        except StaleVersion:
            raise
        except (Conflict, InvalidReference) as error:
            reason = f"{after.reason}; it cannot be rolled back: {error.message}"
            after = msgspec.structs.replace(stored.record, state=RolloutState.PAUSED, reason=reason)
            steps, detail = [Replace(stored, after)], f"{after.name} paused"
        await self.commit(steps, Action.ROLLOUT_UPDATE, detail)
        _log_state(stored.record, after)

    def _look_by(self, at_s: float) -> None:
        self._look_at_s = at_s if self._look_at_s is None else min(self._look_at_s, at_s)


def _begins_rollback(before: RolloutRecord, after: RolloutRecord) -> bool:
    return (
        after.state is RolloutState.ROLLING_BACK and before.state is not RolloutState.ROLLING_BACK
    )


def _log_state(before: RolloutRecord, after: RolloutRecord) -> None:
    """Log a change of a rollout's state; its record holds the steps."""
    if after.state is before.state:
        return
    log.info(
        "rollout.moved",
        rollout_id=after.id,
        name=after.name,
        state=after.state.value,
        reason=after.reason,
    )
