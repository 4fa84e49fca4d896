"""The journal of a large rollout: a step writes the targets that it changed, not all. Pure.

A rollout's record has every target, and says how many steps it includes. Each later step is a
`RolloutStepRecord` with the next number. The view applies them, so readers see one `RolloutRecord`,
and whoever replaces that writes it with all steps included. Every write that depends on such a
record also requires that its next step does not exist (`batch`): so a step and another write that
were decided from the same state never both succeed. Source: ADR 0029.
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
"""A rollout with no more targets is written whole: a step's record must also be removed again."""
MAX_STEPS: Final = 1_000
"""After so many steps the rollout is written whole, so that their records can be removed."""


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
    """Return the indexes at which `after` has another object than `before`, or an additional one.

    Targets keep their index, and a step keeps the objects of those that it does not change.
    """
    return [*compress(count(), map(is_not, before, after)), *range(len(before), len(after))]


def with_step(
    rollout: deliveries.RolloutRecord, step: deliveries.RolloutStepRecord
) -> deliveries.RolloutRecord:
    """Return a rollout after its next step."""
    targets = list(rollout.targets)
    for place, target in step.targets:
        targets[place : place + 1] = [target]
    return msgspec.structs.replace(
        rollout,
        targets=tuple(targets),
        canary_passed=step.canary_passed,
        rested_since=step.rested_since,
        steps=step.number,
    )


class RolloutJournal(Table[deliveries.RolloutStepRecord]):
    """The steps of rollouts by id."""

    def __init__(self, rollouts: Table[deliveries.RolloutRecord]) -> None:
        super().__init__(deliveries.RolloutStepRecord)
        self._rollouts = rollouts
        self._included: dict[str, int] = {}
        """By rollout: the steps that its stored record includes."""
        self._behind: set[str] = set()
        """Rollouts that may have steps to apply."""

    def note(self, record: deliveries.RolloutRecord | deliveries.RolloutStepRecord) -> None:
        """Note a record that the view took from the engine; a listing has them in any order."""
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
        """Return the steps that replace a rollout: by a step's record, if that can say it all."""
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
        """Return the indexes of the targets that changed after so many steps; None: not known."""
        if not self._included[rollout.id] <= steps <= rollout.steps:
            return None
        later = (self[step_id(rollout.id, n + 1)].record for n in range(steps, rollout.steps))
        return sorted({place for step in later for place, _ in step.targets})

    def unneeded(self) -> Iterator[Stored[deliveries.RolloutStepRecord]]:
        """Yield the steps that their rollout's record includes, and those without a rollout."""
        self._rollouts.check()
        for stored in self.values():
            included = self._included.get(stored.record.rollout_id)
            if included is None or stored.record.number <= included:
                yield stored
