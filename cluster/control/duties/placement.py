"""The placement duty: places tasks, advances rollouts, retires versions and removes old records.

One elected manager runs the duty as a reconciliation loop. Each round compares the stored state
with the desired state and writes the differences, so the next round repairs a failed write or a
conflict. Every write is conditional on the election, so a manager that has been replaced cannot
write. Source: docs/design/internals.md#duties.

The module `planner` decides which tasks to place. Thousands of tasks need many transactions, so the
duty also advances rollouts between these transactions.
"""

import asyncio
import dataclasses
from collections.abc import Iterable, Iterator, Sequence
from datetime import timedelta
from typing import Final

import msgspec
import structlog

from strongroom.cluster.control import node_outages
from strongroom.cluster.control.duties import sweep
from strongroom.cluster.control.duties.planner import Planner
from strongroom.cluster.control.duties.reconcile_loop import DutyHolder, Pause, ReconcileLoop
from strongroom.cluster.control.duties.rollouts import RolloutDuty
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.requests import REQUEST_TTL
from strongroom.cluster.control.rules.placement.damage import check_sessions_possible
from strongroom.cluster.control.rules.placement.placement import Changes
from strongroom.cluster.control.rules.placement.task_history import Ending, history_steps
from strongroom.cluster.control.rules.recovery.admission import with_current_outage
from strongroom.cluster.control.rules.recovery.restored import is_awaited
from strongroom.cluster.control.rules.rollouts.rollouts import LiveRecords
from strongroom.cluster.protocol.audit_changes import TASK
from strongroom.cluster.protocol.errors import AlreadyExists, StaleVersion, Unavailable
from strongroom.cluster.store.records.audit import AuditChange
from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord
from strongroom.cluster.store.records.kinds import Kind  # loaded in any case
from strongroom.cluster.store.records.services import TaskRecord
from strongroom.cluster.store.steps import Create, Remove, Replace, Require, Step
from strongroom.cluster.store.view import Stored, View, ViewChange

RECHECK_S: Final = 15.0
log = structlog.get_logger(__name__)


DEBOUNCE_S: Final = 0.01
"""How long the placement duty waits after a store change, to handle a burst of changes at once."""
DEBOUNCE_PER_TARGET_S: Final = 0.0001
"""The extra delay between two rounds, for each task in an unfinished rollout.

A rollout with many tasks is a large record, which is expensive to rewrite. A longer delay lets each
write combine more updates. A rollout that is split into several records adds no delay.
"""
PAUSE_PER_ROUND: Final = 4.0
"""How many seconds the placement duty sleeps for each second that it has spent computing.

This leaves most of the manager's time for other work. Planning tasks and evaluating rollouts are
each limited separately.
"""
BACK_OFF_S: Final = 0.2
HEARTBEAT_PERIOD: Final = timedelta(minutes=5)
MAX_OUTAGES: Final = 32
SWEEP_PERIOD: Final = timedelta(seconds=30)
TASKS_PER_WRITE: Final = 30
PAUSE_PER_WRITE: Final = 3.0
"""The pause after writing a batch of tasks, as a multiple of the time that the write took.

Delivering tasks to nodes takes far longer than storing them. Without the pause, deliveries would
pile up and delay secret rotations. Busy managers write more slowly, so they also pause longer.
"""
LONGEST_PAUSE_S: Final = 0.5
_PLACEMENT: Final = Resource("placement")


class PlacementDuty:
    """The background job that assigns tasks to nodes, advances rollouts and removes old data.

    Create a new instance each time this manager is elected to run the duties.
    """

    def __init__(self, holder: DutyHolder) -> None:
        self._holder = holder
        self._store, self._clock = holder.store, holder.clock
        self._planner = Planner(self._store.view, self._clock, holder.alive)
        self._loop = ReconcileLoop(self._store.view, self._concerns, self._reconcile)
        self._requests = sweep.KnownRequests()
        self._rollouts = RolloutDuty(self._store, self._clock, self._commit)
        self._retirement = sweep.Retirement(self._store, self._clock, self._commit)
        self._place_due = True
        self._is_retirement_suspended = False
        self._place_after_s = self._advance_after_s = 0.0
        """The monotonic times until which placement and rollouts pause, to limit CPU use."""
        self._next_beat_s = self._clock.monotonic_s()
        self._next_sweep_s = self._next_note_s = self._clock.monotonic_s()

    async def run(self) -> None:
        """Run the placement duty's reconciliation loop until cancelled.

        Raises Conflict if this manager is no longer elected to run the duty.
        """
        self.look_again()
        await self._loop.run()

    async def round(self) -> None:
        """Run one pass: place tasks, advance rollouts, retire versions and remove old records."""
        skip_if_damaged = self._store.view.suspensions.skip_if_damaged
        with skip_if_damaged("heartbeat"):
            await self._record_heartbeat()
        self._place_due |= self._planner.is_due()
        if self._place_due and self._clock.monotonic_s() >= self._place_after_s:
            with skip_if_damaged("placement"):
                await self._place()
        await self._advance()
        if not self._store.view.faults:  # old records may be evidence
            await self._sweep()

    async def _advance(self) -> None:
        """Advance the rollouts that can proceed, and retire secret versions no longer needed."""
        view = self._store.view
        skip_if_damaged = view.suspensions.skip_if_damaged
        with skip_if_damaged("rollouts"):
            await self._rollouts.round(
                LiveRecords(self._planner.get_placed_generation, view.services.__iter__)
            )
        self._is_retirement_suspended = True
        with skip_if_damaged("retirement"):
            await self._retirement.round()
            self._is_retirement_suspended = False

    def look_again(self) -> None:
        """Make the next pass check all services, nodes, rollouts and secrets, changed or not."""
        self._planner.look_again()
        self._rollouts.look_again()
        self._place_after_s = 0.0
        self._repeat()

    def _repeat(self) -> None:
        """Schedule another pass of the placement duty, to retry after a failed write."""
        self._place_due = self._rollouts.is_due = True
        self._retirement.look_again()
        self._loop.wake()

    async def _reconcile(self) -> Pause:
        # Managers fail and nodes stay silent without a change of records.
        self._place_due |= self._loop.timed_out
        self._rollouts.judging_s = 0.0
        try:
            await self.round()
        except (StaleVersion, AlreadyExists, Unavailable) as error:
            # Another write came first, or the engine is unavailable: the next round decides again.
            log.info("placement.again", code=error.code)
            self._repeat()
            await asyncio.sleep(BACK_OFF_S)
        now_s = self._clock.monotonic_s()
        wait_s = min(
            max(self._place_after_s - now_s, 0.0) if self._place_due else RECHECK_S,
            self._planner.node_states.next_look_s(now_s) or RECHECK_S,
            self._planner.unhealthy.next_look_s(self._clock.now_s()),
            RECHECK_S if self._is_retirement_suspended else self._retirement.next_look_s(),
            self._rollouts.next_look_s(),
            RECHECK_S,
        )
        debounce_s = DEBOUNCE_S + self._rollouts.open_targets * DEBOUNCE_PER_TARGET_S
        return Pause(wait_s, debounce_s + _pause_after_s(self._rollouts.judging_s))

    def _concerns(self, change: ViewChange) -> bool:
        kinds = {changed.kind for changed in change.changed}
        self._place_due |= self._planner.notice(change)
        self._rollouts.notice(change)
        self._retirement.notice(kinds)
        return self._place_due or self._rollouts.is_due

    async def _place(self) -> None:
        self._place_due = False
        try:
            check_sessions_possible(self._store.view)
            changes = await self._planner.plan()
            self._place_after_s = self._clock.monotonic_s() + _pause_after_s(
                self._planner.computing_s
            )
            self._rollouts.is_due = True  # a rollout may wait until its service is placed
            await self._write(changes)
            await self._mark_overdue_nodes(self._planner.down)
        except BaseException:
            self._planner.look_again()
            raise

    async def _write(self, changes: Changes) -> None:
        """Store the planned task changes in batches.

        If there are many batches, pause between them and let the rollouts advance.
        """
        for number, (steps, word) in enumerate(self._writes(changes)):
            started_s = self._clock.monotonic_s()
            await self._commit_tasks(steps, word)
            if number:  # most changes take one write, or two
                written_s = self._clock.monotonic_s()
                pause_s = min((written_s - started_s) * PAUSE_PER_WRITE, LONGEST_PAUSE_S)
                await self._advance_between_writes()
                await asyncio.sleep(written_s + pause_s - self._clock.monotonic_s())

    def _writes(self, changes: Changes) -> Iterator[tuple[Iterable[Step], str]]:
        """Split the planned task changes into transactions.

        Yields (store operations, audit text) pairs. Each is built lazily, from the latest state of
        the store.
        """
        view = self._store.view
        # Removals first: a node must never hold two services with the same uid.
        for endings in _split_into_batches(changes.endings, TASKS_PER_WRITE):
            yield _removal_steps(view, endings, self._clock.now_s()), "removed"
        for tasks in _split_into_batches(changes.create, TASKS_PER_WRITE):
            current = filter(self._planner.is_current, tasks)
            yield [step for task in current for step in _creation_steps(view, task)], "placed"

    async def _advance_between_writes(self) -> None:
        """Advance the rollouts between two batches of task changes.

        A write conflict only schedules a retry, and does not abort the placement of tasks.
        """
        if self._clock.monotonic_s() < self._advance_after_s:
            return
        self._rollouts.judging_s = 0.0
        try:
            await self._advance()
        except StaleVersion, AlreadyExists:
            self._repeat()
        self._advance_after_s = self._clock.monotonic_s() + _pause_after_s(self._rollouts.judging_s)

    async def _mark_overdue_nodes(self, down: Sequence[str]) -> None:
        """Store the state "down" for nodes that did not reconnect in time.

        `down` holds the ids of the nodes that the planner already treats as down. Storing the state
        makes the rest of the cluster stop waiting for them too.
        """
        view = self._store.view
        for node_ids in _split_into_batches(down, TASKS_PER_WRITE):
            overdue = [view.node_statuses[i] for i in node_ids if is_awaited(view, i)]
            if not overdue:
                continue
            by, now_s = self._holder.principal.name, self._clock.now_s()
            losses = [node_outages.write_loss(view, status, by, now_s) for status in overdue]
            steps = [step for loss in losses for step in loss.steps]
            detail = f"{len(steps)} nodes did not return"
            write = self._holder.write(steps, Action.PLACEMENT_CHANGE, _PLACEMENT, detail)
            entries = (*write.audit, *(entry for loss in losses for entry in loss.audit))
            await self._store.commit(dataclasses.replace(write, audit=entries))

    async def _commit_tasks(self, steps: Iterable[Step], word: str) -> None:
        distinct = _distinct(steps)
        tasks = [task for step in distinct if (task := _task_changed(step))]
        if not tasks:
            return
        detail = f"{word} {len(tasks)}: {' '.join(task.id for task in tasks[:4])}"
        write = self._holder.write(distinct, Action.PLACEMENT_CHANGE, _PLACEMENT, detail)
        # A task has only ids, so the usual comparison of records cannot name its service and node.
        view, is_placed = self._store.view, word == "placed"
        changes = tuple(_describe_task(view, task, is_placed=is_placed) for task in tasks)
        entry = msgspec.structs.replace(write.audit[0], changes=changes)
        await self._store.commit(dataclasses.replace(write, audit=(entry,)))

    async def _record_heartbeat(self) -> None:
        """Periodically store the current time to show that the cluster is running.

        A long gap since the previous heartbeat is recorded as an outage.
        """
        stored = self._store.view.cluster.get(CLUSTER_ID)
        if stored is None or self._clock.monotonic_s() < self._next_beat_s:
            return
        alive = _with_heartbeat(stored, self._clock.now_s())
        await self._commit([Replace(stored, alive)], Action.CLUSTER_ALIVE)
        self._next_beat_s = self._clock.monotonic_s() + HEARTBEAT_PERIOD.total_seconds()

    async def _sweep(self) -> None:
        if self._clock.monotonic_s() < self._next_sweep_s:
            return
        grace_s = self._store.cluster.return_grace_s
        view = self._store.view
        # This reads all requests, so not for each write of a long sweep.
        if (monotonic_s := self._clock.monotonic_s()) >= self._next_note_s:
            self._requests.note(view, monotonic_s, REQUEST_TTL.total_seconds())
            self._next_note_s = monotonic_s + SWEEP_PERIOD.total_seconds()
        steps = sweep.overdue(view, self._clock.now_s(), grace_s, self._requests.expired(view))
        if steps:
            await self._commit(steps, Action.RECORD_SWEEP)
        if len(steps) >= sweep.STEPS_PER_WRITE:
            # More is due: begin the next round at once.
            self._loop.wake()
        else:
            self._next_sweep_s = self._clock.monotonic_s() + SWEEP_PERIOD.total_seconds()

    async def _commit(
        self, steps: Sequence[Step], action: Action, detail: str = "", mentioned: Iterable[str] = ()
    ) -> None:
        resource = Resource(action.value.partition(".")[0])
        await self._store.commit(
            self._holder.write(steps, action, resource, detail, mentioned=mentioned)
        )


def _pause_after_s(computing_s: float) -> float:
    """Return how long to sleep after `computing_s` seconds of computation, to limit CPU use.

    The result is capped, because `computing_s` may include time in which the process or machine was
    suspended.
    """
    return min(computing_s * PAUSE_PER_ROUND, RECHECK_S)


def _with_heartbeat(stored: Stored[ClusterRecord], now_s: float) -> ClusterRecord:
    outages = with_current_outage(stored.record, now_s).outages[-MAX_OUTAGES:]
    return msgspec.structs.replace(stored.record, alive_at=now_s, outages=outages)


def _creation_steps(view: View, task: TaskRecord) -> list[Step]:
    """Return the store operations that create a task, or [] if its service or node is gone."""
    service, node = view.services.get(task.service_id), view.nodes.get(task.node_id)
    if service is None or node is None or view.tasks.get(task.id) is not None:
        return []
    return [Require(service), Require(node), Create(task)]


def _removal_steps(view: View, endings: Iterable[Ending], now_s: float) -> list[Step]:
    """Return the store operations that remove the tasks named in `endings`.

    The operations also add each task to its service's history of ended tasks.
    """
    found = [(ending, view.tasks.get(ending.task.id)) for ending in endings]
    there = [(ending, stored) for ending, stored in found if stored is not None]
    removals = [Remove(stored) for _, stored in there]
    return [*removals, *history_steps(view, (ending for ending, _ in there), now_s)]


def _describe_task(view: View, task: TaskRecord, *, is_placed: bool) -> AuditChange:
    """Return a task's placement or removal for the audit log. An id replaces a lost name."""
    service, node = view.services.rows.get(task.service_id), view.nodes.rows.get(task.node_id)
    name = task.service_id if service is None else service.record.name
    place = task.node_id if node is None else node.record.name
    return AuditChange(f"service/{name}", TASK, *((None, place) if is_placed else (place, None)))


def _task_changed(step: Step) -> TaskRecord | None:
    """Return the task that a store operation creates or removes, if any."""
    match step:
        case (
            Create(record=TaskRecord() as task) | Remove(stored=Stored(record=TaskRecord() as task))
        ):
            return task
        case _:
            return None


def _distinct(steps: Iterable[Step]) -> list[Step]:
    """Return a transaction's operations with duplicate `Require` preconditions removed."""
    required: set[tuple[Kind, str]] = set()
    distinct: list[Step] = []
    for step in steps:
        if isinstance(step, Require):
            key = (step.stored.record.kind, step.stored.record.id)
            if key in required:
                continue
            required.add(key)
        distinct.append(step)
    return distinct


def _split_into_batches[T](items: Sequence[T], size: int) -> Iterable[Sequence[T]]:
    return (items[start : start + size] for start in range(0, len(items), size))
