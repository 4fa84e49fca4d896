"""Stores the progress of a large rollout as small steps, instead of rewriting its whole record.

A rollout's record lists all tasks that must get the change (its *targets*). If that record were
rewritten after each group of tasks, the total cost would be quadratic in the number of tasks. So
each step of a large rollout is stored as a separate record, with only the changed targets:

    the rollout's record     all targets, as they were after step 2
    the record of step 3     only targets 40 to 59
    the record of step 4     only targets 60 to 79

The view merges these records, so readers see a single `RolloutRecord` with `steps` = 4. Replacing
that record stores the merged state.

Suppose that an operator pauses the rollout just as step 5 is written. The step does not touch the
stored `RolloutRecord`, so the usual check would find no conflict. Therefore each write that depends
on a large rollout has an extra condition: the next step must not exist yet (see `batch`).

This module does no I/O. Source: ADR 0029.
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
"""A rollout with at most this many tasks rewrites its whole record whenever it advances.

For a small rollout, this is cheaper than adding a `RolloutStepRecord` and removing it later.
"""
MAX_STEPS: Final = 1_000
"""How many `RolloutStepRecord`s may accumulate before their `RolloutRecord` is rewritten.

After the rewrite, the step records can be removed.
"""


def has_journal(rollout: deliveries.RolloutRecord) -> bool:
    """Return whether `rollout` is unfinished and large enough to use `RolloutStepRecord`s."""
    return rollout.finished_at is None and len(rollout.targets) > FEW_TARGETS


def step_id(rollout_id: str, number: int) -> str:
    """Return the id of a rollout's `RolloutStepRecord`. `number` counts from 1."""
    return f"{rollout_id}/{number}"


def next_step_id(record: Record) -> str | None:
    """Return the id under which a rollout's next step will be stored.

    `record` can be of any kind. The result is None unless it is a large, unfinished rollout.
    """
    if isinstance(record, deliveries.RolloutRecord) and has_journal(record):
        return step_id(record.id, record.steps + 1)
    return None


def changed_places(
    before: Sequence[deliveries.RolloutTarget], after: Sequence[deliveries.RolloutTarget]
) -> list[int]:
    """Return the indexes of the targets in `after` that are new, or differ from `before`.

    Comparing with `is` is enough: an unchanged target remains the same object at the same index.
    """
    return [
        *compress(count(), map(is_not, before, after, strict=False)),
        *range(len(before), len(after)),
    ]


def with_step(
    rollout: deliveries.RolloutRecord, step: deliveries.RolloutStepRecord
) -> deliveries.RolloutRecord:
    """Return a copy of `rollout` with the changes in `step` applied."""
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
    """The table of `RolloutStepRecord`s, which also merges them into the view's rollouts."""

    def __init__(self, rollouts: Table[deliveries.RolloutRecord]) -> None:
        super().__init__(deliveries.RolloutStepRecord)
        self._rollouts = rollouts
        self._included: dict[str, int] = {}
        """Maps each rollout id to the number of steps in its stored `RolloutRecord`.

        The merged copy in the view can have more steps.
        """
        self._behind: set[str] = set()
        """The ids of the rollouts that may have step records that are not yet applied."""

    def note(self, record: deliveries.RolloutRecord | deliveries.RolloutStepRecord) -> None:
        """Note that `record` has entered the view, so that `apply` merges its rollout later.

        Merging at once would not work, because a step may be loaded before its rollout.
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
        """Merge new step records into their rollouts, and yield each change as `(old, new)`."""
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
        """Return the operations that update the rollout in `stored` so that it equals `after`.

        The operations create a `RolloutStepRecord` where possible, and otherwise replace the whole
        `RolloutRecord`.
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
        """Return the indexes of the targets that changed after step number `steps`.

        Returns None if that is unknown, for example because the whole record was rewritten since.
        """
        if not self._included[rollout.id] <= steps <= rollout.steps:
            return None
        later = (self[step_id(rollout.id, n + 1)].record for n in range(steps, rollout.steps))
        return sorted({place for step in later for place, _ in step.targets})

    def unneeded(self) -> Iterator[Stored[deliveries.RolloutStepRecord]]:
        """Yield the `RolloutStepRecord`s that can be deleted.

        A step can be deleted if the stored rollout already includes it, or if the rollout was
        removed.
        """
        self._rollouts.check()
        for stored in self.values():
            included = self._included.get(stored.record.rollout_id)
            if included is None or stored.record.number <= included:
                yield stored
