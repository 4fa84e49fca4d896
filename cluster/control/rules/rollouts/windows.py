"""Advances a large rollout efficiently, by evaluating only some of its tasks. Pure.

A rollout has one *target* per task. `progress.step` normally gives the same result if it sees only
a small subset of the targets, called the *window*. The window contains:

- the targets whose task or node has changed;
- the targets that are being updated, since their timers can expire;
- the first few targets in each state, which are enough to pick the next group.

All targets are still evaluated in these cases:

- The state of the whole rollout is about to change.
- A changed record affects every target.
- `RECHECK_S` seconds have passed since the last full evaluation.

Source: ADR 0029.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import islice
from typing import Final

import msgspec

from strongroom.cluster.control.rules.rollouts.progress import (
    due_s,
    has_released_all,
    newest_s,
    step,
)
from strongroom.cluster.control.rules.rollouts.rollouts import Facts
from strongroom.cluster.control.rules.secrets.version_uptake import is_taking_up
from strongroom.cluster.store.records.deliveries import RolloutRecord, RolloutState, TargetState
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.services import task_id
from strongroom.cluster.store.rollout_journal import changed_places
from strongroom.cluster.store.view import RecordChange, View

RECHECK_S: Final = 60.0
COLLECT_S: Final = 0.5
"""How long a rollout may collect agents' reports in order to process them as a batch.

Reports are batched only while some tasks in the current group have yet to report. So batching never
delays the next group. It can delay the progress display, and the reaction to a failure.
"""
_OF_TASKS: Final = frozenset({Kind.TASK, Kind.TASK_STATUS})
_OF_NODES: Final = frozenset({Kind.NODE, Kind.NODE_STATUS})
_OF_OBJECTS: Final = frozenset({Kind.SERVICE, Kind.SECRET, Kind.CONFIG})
_OF_ALL: Final = frozenset({Kind.CLUSTER, Kind.TEAM, Kind.OPERATOR})
"""The record types whose changes can affect every task of a rollout.

The cluster's record holds the store's incarnation. Teams and operators determine who owns a
service, and so whether the service can block the rollout.
"""
_CODES: Final = {
    (state, is_follower): 2 * number + is_follower
    for number, state in enumerate(TargetState)
    for is_follower in (False, True)
}


@dataclass(slots=True)
class Changed:
    """The ids of the records that changed since the rollouts were last evaluated."""

    tasks: set[str] = field(default_factory=set)
    nodes: set[str] = field(default_factory=set)
    objects: set[str] = field(default_factory=set)
    """The ids of the changed services, secrets and configs."""
    rollouts: dict[str, str] = field(default_factory=dict)
    """Maps the id of each changed rollout to the id of the secret or service that it updates."""
    everything: bool = False

    def add(self, changes: Iterable[RecordChange]) -> None:
        """Add the ids of the records in `changes` to this collection."""
        for kind, record_id, before, after in changes:
            if kind in _OF_TASKS:
                self.tasks.add(record_id)
            elif kind in _OF_NODES:
                self.nodes.add(record_id)
            elif kind in _OF_OBJECTS:
                self.objects.add(record_id)
            elif kind in _OF_ALL:
                self.everything = True
            elif isinstance(rollout := after or before, RolloutRecord):
                self.rollouts[record_id] = rollout.secret_id or rollout.service_id or ""

    def merge(self, other: Changed) -> None:
        """Add the changed tasks and nodes of `other`."""
        self.tasks |= other.tasks
        self.nodes |= other.nodes


class RolloutWindow:
    """Advances one rollout incrementally, using an index of its tasks by id, node and state."""

    def __init__(
        self, rollout: RolloutRecord, facts: Facts, now_s: float, monotonic_s: float
    ) -> None:
        """Build the index. `rollout` must come from a `progress.step` over all of its tasks."""
        self._made_s = self._stepped_s = monotonic_s
        self._postponed = Changed()
        self._followers = facts.followers(rollout)
        self._rollout = rollout
        """The rollout's record after the most recent step."""
        self._places: dict[str, int] = {}
        self._of_node: dict[str, list[int]] = {}
        self._services: set[str] = set()
        self._codes = bytearray()
        """The state of each task of the rollout as one byte, for fast search with `find`."""
        self.newest_s: float | None = None
        """The latest time at which any of this rollout's timers was started, or None."""
        self.due_s = due_s(rollout, now_s)
        """When the rollout's next timeout or delay expires, as computed in the last step."""
        self._index(rollout, range(len(rollout.targets)))

    def is_valid(
        self, rollout: RolloutRecord, changed: Changed, view: View, monotonic_s: float
    ) -> bool:
        """Return whether the rollout can be advanced incrementally after the given changes.

        If not, all its tasks must be evaluated again. That is necessary if the rollout's secret or
        service has changed, for example, and at least every `RECHECK_S` seconds.
        """
        if changed.everything or view.faults or monotonic_s - self._made_s >= RECHECK_S:
            return False
        if msgspec.structs.replace(rollout, steps=self._rollout.steps) != self._rollout:
            return False  # an operator changed it, or the last step was not written
        others = (
            object_id
            for rollout_id, object_id in changed.rollouts.items()
            if rollout_id != rollout.id
        )
        objects = {*changed.objects, *others}
        return not objects or objects.isdisjoint(self._depends_on(rollout, view))

    def postpone(self, changed: Changed, now_s: float, monotonic_s: float) -> float | None:
        """Return the time until which the rollout's next step should wait, or None for no wait.

        Waiting lets one step process more agents' reports. The changes in `changed` are saved for
        that step.
        """
        left_s = self._stepped_s + COLLECT_S - monotonic_s
        if left_s <= 0 or (self.due_s is not None and self.due_s <= now_s):
            return None
        self._postponed.merge(changed)
        reported = self._find_changed_targets(self._postponed)
        if next(self._find(TargetState.RELEASED, False, reported), None) is None:
            return None
        return now_s + left_s if self.due_s is None else min(now_s + left_s, self.due_s)

    def step(
        self, rollout: RolloutRecord, new: Changed, facts: Facts, now_s: float, monotonic_s: float
    ) -> RolloutRecord | None:
        """Advance `rollout` without evaluating all its tasks, and return the updated record.

        `new` lists the tasks and nodes that have just changed. Returns None if all tasks must be
        evaluated after all. Call this only if `is_valid` is true.
        """
        changed, self._postponed, self._stepped_s = self._postponed, Changed(), monotonic_s
        changed.merge(new)
        places = self._choose_targets(changed)
        window = msgspec.structs.replace(
            rollout, targets=tuple(rollout.targets[place] for place in places)
        )
        placed = (
            facts.running.get(changed_id)
            for changed_id in changed.tasks
            if changed_id not in self._places
        )
        tasks = [task for task in placed if task is not None]
        after = step(window, replace(facts, near=lambda _: tasks), now_s)
        added = after.targets[len(places) :]
        if after.state is not rollout.state or any(
            target.service_id not in self._services for target in added
        ):
            return None
        targets = [*rollout.targets, *added]
        moved = changed_places(window.targets, after.targets[: len(places)])
        for at in moved:
            targets[places[at]] = after.targets[at]
        self._index(
            msgspec.structs.replace(after, targets=tuple(targets)),
            [*(places[at] for at in moved), *range(len(rollout.targets), len(targets))],
        )
        # After the last group, tasks that are done have timers too, and most are not in the window.
        self.due_s = due_s(self._rollout if has_released_all(after) else after, now_s)
        return self._rollout

    def _find_changed_targets(self, changed: Changed) -> set[int]:
        """Return the indexes in `rollout.targets` whose task or node is in `changed`."""
        places = {
            self._places[changed_id] for changed_id in changed.tasks if changed_id in self._places
        }
        return places.union(*(self._of_node.get(node_id, ()) for node_id in changed.nodes))

    def _choose_targets(self, changed: Changed) -> list[int]:
        """Return the sorted indexes in `rollout.targets` that the next step must evaluate."""
        policy = self._rollout.policy
        chosen = self._find_changed_targets(changed)
        if policy is not None:  # their time may be over
            for is_follower in (False, True):
                chosen.update(self._find(TargetState.RELEASED, is_follower))
        elif self.due_s is not None:
            released = self._find(TargetState.RELEASED, False)
            chosen.update(at for at in released if is_taking_up(self._rollout.targets[at]))
        judged = frozenset(chosen)
        canaries = 0 if policy is None or self._rollout.canary_passed else policy.canary
        for state, is_follower in _CODES:
            chosen.update(islice(self._find(state, is_follower, judged), max(canaries, 1)))
        if policy is not None and self._rollout.state is RolloutState.RUNNING:
            chosen.update(self._next_group(max(policy.parallelism, canaries), judged))
        return sorted(chosen)

    def _next_group(self, size: int, judged: Collection[int]) -> list[int]:
        """Return the indexes in `rollout.targets` of the next `size` tasks to update.

        The indexes in `judged` are skipped, because they are already in the window. If the next
        group may be the last, all waiting tasks are returned instead.
        """
        policy = self._rollout.policy
        if policy is not None and policy.parallelism:
            group = list(islice(self._find(TargetState.PENDING, False, judged), size))
            if len(group) == size:
                return group
        return [
            place
            for state in (TargetState.PENDING, TargetState.UNREACHABLE)
            for is_follower in (False, True)
            for place in self._find(state, is_follower)
        ]

    def _find(
        self, state: TargetState, is_follower: bool, without: Collection[int] = ()
    ) -> Iterator[int]:
        """Yield the indexes in `rollout.targets` of the tasks that are in `state`, in order.

        `is_follower` selects either the tasks that can block the rollout (False) or the tasks that
        cannot (True). Indexes in `without` are skipped.
        """
        code, place = _CODES[state, is_follower], -1
        while (place := self._codes.find(code, place + 1)) >= 0:
            if place not in without:
                yield place

    def _index(self, rollout: RolloutRecord, places: Iterable[int]) -> None:
        """Update the index for changed targets. `places` has their positions in the rollout."""
        changed = []
        for place in places:
            target = rollout.targets[place]
            changed.append(target)
            code = _CODES[target.state, target.service_id in self._followers]
            if place < len(self._codes):
                self._codes[place] = code
                continue
            self._codes.append(code)
            self._places[task_id(target.service_id, target.node_id)] = place
            self._of_node.setdefault(target.node_id, []).append(place)
            self._services.add(target.service_id)
        self._rollout = rollout
        moments = (self.newest_s, newest_s(msgspec.structs.replace(rollout, targets=(*changed,))))
        self.newest_s = max((moment for moment in moments if moment is not None), default=None)

    def _depends_on(self, rollout: RolloutRecord, view: View) -> Iterator[str]:
        """Yield the ids of the services, secrets and configs that the rollout depends on."""
        yield from self._services
        yield rollout.service_id or ""
        if rollout.secret_id is not None:
            yield rollout.secret_id
            yield from view.service_ids_with_secret(rollout.secret_id)
        elif (service := view.services.get(rollout.service_id or "")) is not None:
            yield from (reference.secret_id for reference in service.record.spec.references)
