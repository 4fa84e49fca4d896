"""Stores the progress of a large rollout as small steps, instead of rewriting its whole record.

A rollout brings a change to a service's tasks, and its record lists them all (its *targets*). If
each group of tasks rewrote that record, the cost would grow with the square of their number. So a
step of a large rollout is a record of its own, with only the targets that it changed:

    rollout r      all targets; steps = 2    includes the first two steps
    step r/3       targets 40 to 59
    step r/4       targets 60 to 79

The view applies the later steps, so readers see one `RolloutRecord`, here with steps = 4. Whoever
replaces that record writes it with all steps included.

A step does not change the stored record, so the usual check that a record is unchanged would miss
it. Therefore every write that depends on such a rollout also requires that its next step does not
exist (`batch`). A step and another write that were decided from the same state, such as a pause,
never both succeed.

Pure. Source: ADR 0029.
"""

from collections.abc import Iterator, Sequence
from itertools import compress, count
from operator import is_not
from typing import Final

import msgspec

from strongroom.cluster.store.records import deliveries
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.steps import Create, Replace, Require, Step
from strongroom.cluster.store.tables import Stored, Table

FEW_TARGETS: Final = 100
"""The most targets for which a rollout's whole record is rewritten at every step.

That is cheaper than a separate step record, which must also be removed later.
"""
MAX_STEPS: Final = 1_000
"""The number of step records after which the whole rollout is written, so they can be removed."""


def has_journal(rollout: deliveries.RolloutRecord) -> bool:
    """Return whether the next step of a rollout may be a record of its own."""
    return rollout.finished_at is None and len(rollout.targets) > FEW_TARGETS


def step_id(rollout_id: str, number: int) -> str:
    """Return the id of a step's record; the first has the number 1."""
    return f"{rollout_id}/{number}"


def next_step_id(record: Record) -> str | None:
    """Return the id of the step that would make a record outdated; None if there can be none."""
    if isinstance(record, deliveries.RolloutRecord) and has_journal(record):
        return step_id(record.id, record.steps + 1)
    return None


def changed_places(
    before: Sequence[deliveries.RolloutTarget], after: Sequence[deliveries.RolloutTarget]
) -> list[int]:
    """Return the indexes of the targets that `after` replaces or appends.

    Compares by identity: targets keep their index, and a step reuses the unchanged objects.
    """
    return [*compress(count(), map(is_not, before, after)), *range(len(before), len(after))]


def with_step(
    rollout: deliveries.RolloutRecord, step: deliveries.RolloutStepRecord
) -> deliveries.RolloutRecord:
    """Return a rollout after its next step."""
    targets = list(rollout.targets)
    for place, target in step.targets:
        # A slice, because a step may also append a target.
        targets[place : place + 1] = [target]
    return msgspec.structs.replace(
        rollout,
        targets=tuple(targets),
        canary_passed=step.canary_passed,
        rested_since=step.rested_since,
        steps=step.number,
    )


class RolloutJournal(Table[deliveries.RolloutStepRecord]):
    """The table of the steps, which also applies them to the table of rollouts."""

    def __init__(self, rollouts: Table[deliveries.RolloutRecord]) -> None:
        super().__init__(deliveries.RolloutStepRecord)
        self._rollouts = rollouts
        self._included: dict[str, int] = {}
        """For each rollout, how many steps its stored record includes."""
        self._behind: set[str] = set()
        """Rollouts that may have steps to apply."""

    def note(self, record: deliveries.RolloutRecord | deliveries.RolloutStepRecord) -> None:
        """Note a rollout or a step that has entered the view.

        It is applied only later, by `apply`, because a listing has these records in any order.
        """
        if isinstance(record, deliveries.RolloutRecord):
            self._included[record.id] = record.steps
        self._behind.add(
            record.id if isinstance(record, deliveries.RolloutRecord) else record.rollout_id
        )

    def forget(self, rollout: deliveries.RolloutRecord) -> None:
        """Note that a rollout was removed."""
        self._included.pop(rollout.id, None)

    def apply(self) -> Iterator[tuple[deliveries.RolloutRecord, deliveries.RolloutRecord]]:
        """Apply the new steps in the table of rollouts; yield each rollout before and after."""
        while self._behind:
            stored = self._rollouts.rows.get(self._behind.pop())
            if stored is None:
                continue
            rollout = stored.record
            while (step := self.rows.get(step_id(rollout.id, rollout.steps + 1))) is not None:
                rollout = with_step(rollout, step.record)
            if rollout is not stored.record:
                self._rollouts.rows[rollout.id] = msgspec.structs.replace(stored, record=rollout)
                self._rollouts.changes += 1
                yield stored.record, rollout

    def write(
        self, stored: Stored[deliveries.RolloutRecord], after: deliveries.RolloutRecord
    ) -> list[Step]:
        """Return the steps of a write that turns a rollout into `after`.

        They create a step's record if that can express the whole change, and otherwise replace the
        rollout's record.
        """
        before = stored.record
        if not has_journal(before) or before.steps - self._included.get(before.id, 0) >= MAX_STEPS:
            return [Replace(stored, after)]
        step = deliveries.RolloutStepRecord(
            id=step_id(before.id, before.steps + 1),
            rollout_id=before.id,
            number=before.steps + 1,
            targets=tuple(
                (place, after.targets[place])
                for place in changed_places(before.targets, after.targets)
                if place >= len(before.targets) or before.targets[place] != after.targets[place]
            ),
            canary_passed=after.canary_passed,
            rested_since=after.rested_since,
        )
        stepped = with_step(before, step)
        if stepped != msgspec.structs.replace(after, steps=step.number):
            return [Replace(stored, after)]
        return [Require(stored), Create(step)]

    def places_since(self, rollout: deliveries.RolloutRecord, steps: int) -> list[int] | None:
        """Return the indexes of the targets that changed after step number `steps`, if known."""
        if not self._included[rollout.id] <= steps <= rollout.steps:
            return None
        later = (self[step_id(rollout.id, n + 1)].record for n in range(steps, rollout.steps))
        return sorted({place for step in later for place, _ in step.targets})

    def unneeded(self) -> Iterator[Stored[deliveries.RolloutStepRecord]]:
        """Yield the step records that are merged into their rollout, or whose rollout is gone."""
        self._rollouts.check()
        for stored in self.values():
            included = self._included.get(stored.record.rollout_id)
            if included is None or stored.record.number <= included:
                yield stored
