"""The placement duty: places tasks, advances rollouts, retires versions and removes old records.

One manager at a time holds it. Each round compares the view with what should be and writes the
differences, so a failed round or a conflict is made up for by the next round. Every write carries
the campaign's guard: a holder that was replaced cannot write. Source:
docs/explanation/architecture.md#duties.

`UnhealthyTasks` finds tasks that were unhealthy for too long and should move; `rules.placement`
chooses the node. Strongroom does not restart applications, and a task that moves takes its secrets
away from the running application. So tasks move only if the service sets `replace_after_s`, and
only if another node may help. A task stays:

- during a rollout of the service, which judges the health itself;
- if all of several tasks are unhealthy: then the change or a shared dependency is the cause;
- while another new task has no result yet, so that one task moves at a time.

Source: docs/how-to/services.md#move-unhealthy-tasks.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping, Sequence
from datetime import timedelta
from typing import Final, TypeVar

import msgspec
import structlog

from strongroom.cluster.control.duties.reconcile_loop import DutyHolder, Pause, ReconcileLoop
from strongroom.cluster.control.duties.rollouts import RolloutDuty
from strongroom.cluster.control.duties.sweep import (
    STEPS_PER_WRITE,
    KnownRequests,
    Retirement,
    overdue,
)
from strongroom.cluster.control.policy import Action, Resource
from strongroom.cluster.control.requests import REQUEST_TTL
from strongroom.cluster.control.rules.damage import (
    check_sessions_possible,
    without_services,
)
from strongroom.cluster.control.rules.placement import Changes, place, services_needing_image_check
from strongroom.cluster.control.rules.restored import is_awaited
from strongroom.cluster.control.rules.restrictions import confinements
from strongroom.cluster.control.rules.rollouts import LiveRecords
from strongroom.cluster.control.rules.task_history import Ending, history_steps, nodes_to_avoid
from strongroom.cluster.protocol.errors import AlreadyExists, StaleVersion, Unavailable
from strongroom.cluster.protocol.ids import ManagerId, ServiceId
from strongroom.cluster.store.records import (
    CLUSTER_ID,
    ClusterRecord,
    Kind,
    NodeState,
    NodeStatusRecord,
    Outage,
    Record,
    RolloutRecord,
    SecretRecord,
    TaskRecord,
    TaskStatusRecord,
)
from strongroom.cluster.store.steps import Create, Remove, Replace, Require, Step
from strongroom.cluster.store.view import Stored, View, ViewChange

RECHECK_S: Final = 15.0
log = structlog.get_logger(__name__)


# The state of a node, as placement sees it.
#
# A status record names the manager that held the node's session. That manager marks its nodes down
# when they do not return, but it cannot if it has failed itself. So a node of a failed manager
# counts as unknown, and after `DOWN_AFTER_S` as down. A new holder of the duty does not rely on
# silence from before it began: it treats nodes that are down as unknown for `DOWN_AFTER_S` too.
# Unknown nodes keep their tasks and get no new ones. After a restore, a node is unknown for as long
# as it waits for admission, and `DOWN_AFTER_S` counts from its admission.

DOWN_AFTER_S: Final = 60.0


class UnhealthyTasks:
    """Remembers when the next unhealthy task is due to move."""

    def __init__(self) -> None:
        self._due_at: float | None = None
        self._asked = True
        """Whether any service sets `replace_after_s`."""

    def notice(self, change: ViewChange) -> bool:
        """Return whether a change may affect which tasks should move."""
        return self._asked and any(
            _condition(changed.before) != _condition(changed.after)
            for changed in change.changed
            if changed.kind in {Kind.TASK_STATUS, Kind.ROLLOUT}
        )

    def is_due(self, now_s: float) -> bool:
        """Return whether a task is due to move since the last call of `judge`."""
        return self._due_at is not None and now_s >= self._due_at

    def next_look_s(self, now_s: float) -> float:
        """Return in how many seconds to check again."""
        if self._due_at is None or self._due_at <= now_s:
            return RECHECK_S
        return min(self._due_at - now_s, RECHECK_S)

    def judge(self, view: View, now_s: float) -> dict[str, str]:
        """Return the tasks that should move: the reason by task id."""
        found: dict[str, str] = {}
        pending: list[float] = []
        asking = {
            stored.record.id: health.replace_after_s
            for stored in view.services.values()
            if (health := stored.record.spec.health) is not None and health.replace_after_s
        }
        self._asked = bool(asking)
        busy = _under_change(view) if asking else set()
        for service_id in sorted(asking.keys() - busy):
            results_by = _results_by(view, ServiceId(service_id), asking[service_id])
            if results_by > now_s:
                pending.append(results_by)
                continue
            for task, status, since in _failing(view, ServiceId(service_id)):
                ends_at = since + asking[service_id]
                if ends_at <= now_s:
                    found[task.id] = _reason(status, now_s - since)
                else:
                    pending.append(ends_at)
        self._due_at = min(pending, default=None)
        return found


def _failing(view: View, service_id: ServiceId) -> list[tuple[TaskRecord, TaskStatusRecord, float]]:
    """Return the unhealthy tasks that may move, each with the time since when it is unhealthy."""
    tasks = [stored.record for stored in view.tasks_of_service(service_id)]
    statuses = [(task, view.task_statuses.get(task.id)) for task in tasks]
    failing = [
        # The status may be from an earlier task on the same node.
        (task, stored.record, max(stored.record.health_at, task.created_at))
        for task, stored in statuses
        if stored is not None and stored.record.healthy is False
    ]
    healthy = any(stored is not None and stored.record.healthy for _, stored in statuses)
    return failing if healthy or len(tasks) == 1 else []


def _results_by(view: View, service_id: ServiceId, patience_s: float) -> float:
    """Return until when to wait for the first health results of new tasks."""
    tasks = [stored.record for stored in view.tasks_of_service(service_id)]
    statuses = [(task, view.task_statuses.get(task.id)) for task in tasks]
    return max(
        (
            task.created_at + patience_s
            for task, stored in statuses
            if stored is None
            or stored.record.healthy is None
            or stored.record.health_at < task.created_at
        ),
        default=0.0,
    )


def _under_change(view: View) -> set[str]:
    """Return the services that an open rollout changes."""
    rollouts = (stored.record for stored in view.rollouts.values())
    return {
        target.service_id
        for rollout in rollouts
        if rollout.finished_at is None
        for target in rollout.targets
    }


def _reason(status: TaskStatusRecord, lasted_s: float) -> str:
    detail = f": {status.health_detail}" if status.health_detail else ""
    return f"unhealthy for {lasted_s:.0f} s{detail}"


def _condition(record: Record | None) -> bool | None:
    """Return a task's health, or whether a rollout is open."""
    match record:
        case TaskStatusRecord():
            return record.healthy
        case RolloutRecord():
            return record.finished_at is None
        case _:
            return None


class NodeStates:
    """Remembers since when nodes are silent; create a new instance each time the duty is taken."""

    def __init__(self, started_s: float) -> None:
        """`started_s`: monotonic time, as `now_s` in `judge`."""
        self._started_s = started_s
        self._silent_since: dict[str, float] = {}
        self._were_waiting: set[str] = set()
        """Nodes that waited for admission, and have not been ready since."""

    def judge(
        self,
        statuses: Iterable[NodeStatusRecord],
        alive: Collection[ManagerId],
        now_s: float,
        waiting: Collection[str] = (),
    ) -> dict[str, NodeState]:
        """Return the state of each node by id. `alive`: the managers that are running.

        `waiting`: the nodes that wait for admission.
        """
        judged = {}
        for status in statuses:
            if status.id in waiting:
                self._were_waiting.add(status.id)
                judged[status.id] = NodeState.UNKNOWN
            else:
                judged[status.id] = self._one(status, status.manager_id in alive, now_s)
        self._silent_since = {i: s for i, s in self._silent_since.items() if i in judged}
        return judged

    def next_look_s(self, now_s: float) -> float | None:
        """Return in how many seconds the next silent node counts as down, or None."""
        ends = [max(since, self._started_s) + DOWN_AFTER_S for since in self._silent_since.values()]
        waiting = [end - now_s for end in ends if end > now_s]
        return min(waiting, default=None)

    def _one(self, status: NodeStatusRecord, manager_alive: bool, now_s: float) -> NodeState:
        if status.state is NodeState.READY and manager_alive:
            self._silent_since.pop(status.id, None)
            self._were_waiting.discard(status.id)
            return NodeState.READY
        if status.state is NodeState.DOWN and status.id not in self._were_waiting:
            # The recording manager has already waited: count from the start of this holder only.
            self._silent_since[status.id] = self._started_s
        since = self._silent_since.setdefault(status.id, now_s)
        return NodeState.DOWN if now_s - since >= DOWN_AFTER_S else NodeState.UNKNOWN


T = TypeVar("T")

DEBOUNCE_S: Final = 0.01
"""One round handles the changes within this time."""
DEBOUNCE_PER_TARGET_S: Final = 0.0001
"""Added for each target of an open rollout that is written whole, as before store format 3: a large
one should collect more reports per write."""
PAUSE_PER_ROUND: Final = 4.0
"""Pause after a round, as a multiple of its computing time: placement checks all records and a
rollout all its tasks, and they may use at most a fifth of a manager's time."""
BACK_OFF_S: Final = 0.2
HEARTBEAT_PERIOD: Final = timedelta(minutes=5)
MIN_OUTAGE: Final = timedelta(minutes=15)
"""A gap in the heartbeat that counts as an outage: nodes could not renew certificates."""
OUTAGES_KEPT: Final = 32
SWEEP_PERIOD: Final = timedelta(seconds=30)
TASKS_PER_WRITE: Final = 30

_PLACING: Final = frozenset(
    {Kind.SERVICE, Kind.NODE, Kind.NODE_STATUS, Kind.TASK, Kind.MANAGER, Kind.SIGNING_POLICY}
)


class PlacementDuty:
    """The placement duty; create a new instance each time this manager takes it."""

    def __init__(self, holder: DutyHolder) -> None:
        self._holder = holder
        self._store, self._clock = holder.store, holder.clock
        self._states = NodeStates(self._clock.monotonic_s())
        self._unhealthy = UnhealthyTasks()
        self._loop = ReconcileLoop(self._store.view, self._concerns, self._reconcile)
        self._waiting: dict[ServiceId, str] = {}
        """Why services wait, as logged last."""
        self._settled: dict[str, int] = {}
        """Service id -> its generation for which nothing is left to place or move."""
        self._requests = KnownRequests()
        self._rollouts = RolloutDuty(self._store, self._clock, self._commit)
        self._retirement = Retirement(self._store, self._clock, self._commit)
        self._place_due = True
        self._is_retirement_suspended = False
        self._placing_s = 0.0
        self._next_beat_s = self._clock.monotonic_s()
        self._next_sweep_s = self._clock.monotonic_s()

    async def run(self) -> None:
        """Run until cancelled. Raises Conflict if the campaign was lost."""
        self.look_again()
        await self._loop.run()

    async def round(self) -> None:
        """Check everything that is due once, and write the differences."""
        skip_if_damaged = self._store.view.suspensions.skip_if_damaged
        with skip_if_damaged("heartbeat"):
            await self._beat()
        waits = self._states.next_look_s(self._clock.monotonic_s()) is not None
        if self._place_due or waits or self._unhealthy.is_due(self._clock.now_s()):
            with skip_if_damaged("placement"):
                await self._place()
        with skip_if_damaged("rollouts"):
            await self._rollouts.round(LiveRecords(self._settled_at, lambda: iter(self._settled)))
        self._is_retirement_suspended = True
        with skip_if_damaged("retirement"):
            await self._retirement.round()
            self._is_retirement_suspended = False
        if not self._store.view.faults:  # old records may be evidence
            await self._sweep()

    def look_again(self) -> None:
        """Make the next round check everything."""
        self._place_due = True
        self._rollouts.look_again()
        self._retirement.look_again()
        self._loop.wake()

    async def _reconcile(self) -> Pause:
        # Managers start and fail without a change of records: place after a timeout too.
        self._place_due |= self._loop.timed_out
        self._placing_s = self._rollouts.judging_s = 0.0
        try:
            await self.round()
        except (StaleVersion, AlreadyExists, Unavailable) as error:
            # Another write came first, or the engine is unavailable: the next round decides again.
            log.info("placement.again", code=error.code)
            self.look_again()
            await asyncio.sleep(BACK_OFF_S)
        wait_s = min(
            self._states.next_look_s(self._clock.monotonic_s()) or RECHECK_S,
            self._unhealthy.next_look_s(self._clock.now_s()),
            RECHECK_S if self._is_retirement_suspended else self._retirement.next_look_s(),
            self._rollouts.next_look_s(),
            RECHECK_S,
        )
        settle_s = DEBOUNCE_S + self._rollouts.open_targets * DEBOUNCE_PER_TARGET_S
        return Pause(wait_s, settle_s + self._rest_s())

    def _rest_s(self) -> float:
        """Return the pause for the computing time of the last round. It is limited, because the
        measured time includes a stop of the process or the machine."""
        looked_s = self._placing_s + self._rollouts.judging_s
        return min(looked_s * PAUSE_PER_ROUND, RECHECK_S)

    def _concerns(self, change: ViewChange) -> bool:
        kinds = {changed.kind for changed in change.changed}
        self._place_due |= not kinds.isdisjoint(_PLACING) or self._unhealthy.notice(change)
        self._place_due |= Kind.SECRET in kinds and any(
            _confinement(changed.before) != _confinement(changed.after)
            for changed in change.changed
        )
        self._rollouts.notice(change)
        self._retirement.notice(kinds)
        return self._place_due or self._rollouts.is_due

    async def _place(self) -> None:
        self._place_due = False
        view = self._store.view
        check_sessions_possible(view)
        services = {stored.record.id: stored for stored in view.services.values()}
        started_s = self._clock.monotonic_s()
        states = self._judge_nodes(view)
        changes = self._changes(view, states)
        self._placing_s = self._clock.monotonic_s() - started_s
        unsettled = changes.unsettled()
        self._settled = {
            service_id: stored.generation
            for service_id, stored in services.items()
            if service_id not in unsettled
        }
        self._rollouts.is_due = True  # a rollout may wait until its service is settled
        waiting = {skipped.service_id: skipped.reason for skipped in changes.skipped}
        for service_id, reason in waiting.items() - self._waiting.items():
            log.info("placement.waiting", service_id=service_id, reason=reason)
        self._waiting = waiting
        changes = without_services(changes, view.services_with_damage(services))
        # Removals first: a node must never hold two services with the same uid.
        for endings in _pieces(changes.endings, TASKS_PER_WRITE):
            await self._commit_tasks(
                _removals(self._store.view, endings, self._clock.now_s()), "removed"
            )
        for tasks in _pieces(changes.create, TASKS_PER_WRITE):
            steps = (step for task in tasks for step in _creation(self._store.view, task))
            await self._commit_tasks(steps, "placed")
        await self._mark_overdue_nodes(states)

    def _judge_nodes(self, view: View) -> dict[str, NodeState]:
        statuses = [stored.record for stored in view.node_statuses.values()]
        waiting = {stored.record.id for stored in view.nodes.values() if stored.record.waits}
        return self._states.judge(
            statuses, self._holder.alive(), self._clock.monotonic_s(), waiting
        )

    async def _mark_overdue_nodes(self, states: Mapping[str, NodeState]) -> None:
        """Record the awaited nodes that missed their grace period as down: nothing waits for them
        any longer."""
        view = self._store.view
        down = [node_id for node_id, state in states.items() if state is NodeState.DOWN]
        for node_ids in _pieces(down, TASKS_PER_WRITE):
            overdue_ones = [view.node_statuses[i] for i in node_ids if is_awaited(view, i)]
            steps = [
                Replace(one, _as_down(one.record, self._clock.now_s())) for one in overdue_ones
            ]
            if steps:
                detail = f"{len(steps)} nodes did not return"
                await self._commit(steps, Action.PLACEMENT_CHANGE, detail)

    def _changes(self, view: View, states: Mapping[str, NodeState]) -> Changes:
        now_s = self._clock.now_s()
        statuses = [stored.record for stored in view.node_statuses.values()]
        unhealthy: dict[str, str] = {}
        with view.suspensions.skip_if_damaged("moving unhealthy tasks"):
            unhealthy = self._unhealthy.judge(view, now_s)
        return place(
            services=[stored.record for stored in view.services.values()],
            nodes=[stored.record for stored in view.nodes.values()],
            states=states,
            tasks=[stored.record for stored in view.tasks.values()],
            now_s=now_s,
            shared_uids={status.id for status in statuses if status.mounts == "given"},
            held_uids=view.holds.held_uids(),
            unhealthy=unhealthy,
            avoided=nodes_to_avoid(view, now_s),
            signed=services_needing_image_check(view),
            checks_images={status.id: status.checks_images for status in statuses},
            confined=confinements(view),
        )

    async def _commit_tasks(self, steps: Iterable[Step], word: str) -> None:
        distinct = _distinct(steps)
        ids = [task_id for step in distinct if (task_id := _task_changed(step))]
        if ids:
            detail = f"{word} {len(ids)}: {' '.join(ids[:4])}"
            await self._commit(distinct, Action.PLACEMENT_CHANGE, detail)

    def _settled_at(self, service_id: str) -> int | None:
        """Return a service's generation if placement has nothing left to do for it."""
        stored = self._store.view.services.get(service_id)
        if stored is None or self._settled.get(service_id) != stored.generation:
            return None
        return stored.generation

    async def _beat(self) -> None:
        """Record a heartbeat of the cluster; a long gap before it is recorded as an outage."""
        stored = self._store.view.cluster.get(CLUSTER_ID)
        if stored is None or self._clock.monotonic_s() < self._next_beat_s:
            return
        alive = _alive(stored, self._clock.now_s())
        await self._commit([Replace(stored, alive)], Action.CLUSTER_ALIVE)
        self._next_beat_s = self._clock.monotonic_s() + HEARTBEAT_PERIOD.total_seconds()

    async def _sweep(self) -> None:
        if self._clock.monotonic_s() < self._next_sweep_s:
            return
        grace_s = self._store.cluster.return_grace_s
        view = self._store.view
        requests = self._requests.expired(
            view, self._clock.monotonic_s(), REQUEST_TTL.total_seconds()
        )
        steps = overdue(view, self._clock.now_s(), grace_s, requests)
        if steps:
            await self._commit(steps, Action.RECORD_SWEEP)
        if len(steps) >= STEPS_PER_WRITE:
            # More is due: begin the next round at once.
            self._loop.wake()
        else:
            self._next_sweep_s = self._clock.monotonic_s() + SWEEP_PERIOD.total_seconds()

    async def _commit(self, steps: Sequence[Step], action: Action, detail: str = "") -> None:
        resource = Resource(action.value.partition(".")[0])
        await self._store.commit(self._holder.write(steps, action, resource, detail))


def _confinement(record: Record | None) -> tuple[str, ...]:
    return record.confined_to if isinstance(record, SecretRecord) else ()


def _alive(stored: Stored[ClusterRecord], now_s: float) -> ClusterRecord:
    before = stored.record
    outages = before.outages
    if before.alive_at and now_s - before.alive_at >= MIN_OUTAGE.total_seconds():
        outages = (*outages, Outage(before.alive_at, now_s))[-OUTAGES_KEPT:]
    return msgspec.structs.replace(before, alive_at=now_s, outages=outages)


def _as_down(status: NodeStatusRecord, now_s: float) -> NodeStatusRecord:
    return msgspec.structs.replace(status, state=NodeState.DOWN, since=now_s)


def _creation(view: View, task: TaskRecord) -> list[Step]:
    """Return the steps that place a task, or none if its service or node is gone."""
    service, node = view.services.get(task.service_id), view.nodes.get(task.node_id)
    if service is None or node is None or view.tasks.get(task.id) is not None:
        return []
    return [Require(service), Require(node), Create(task)]


def _removals(view: View, endings: Iterable[Ending], now_s: float) -> list[Step]:
    """Return the steps that remove existing tasks and add them to their service's history."""
    found = [(ending, view.tasks.get(ending.task.id)) for ending in endings]
    there = [(ending, stored) for ending, stored in found if stored is not None]
    removals = [Remove(stored) for _, stored in there]
    return [*removals, *history_steps(view, (ending for ending, _ in there), now_s)]


def _task_changed(step: Step) -> str:
    """Return the id of the task that a step creates or removes, or ""."""
    match step:
        case (
            Create(record=TaskRecord() as task) | Remove(stored=Stored(record=TaskRecord() as task))
        ):
            return task.id
        case _:
            return ""


def _distinct(steps: Iterable[Step]) -> list[Step]:
    """Return the steps without repeated requirements of the same record."""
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


def _pieces(items: Sequence[T], size: int) -> Iterable[Sequence[T]]:
    return (items[start : start + size] for start in range(0, len(items), size))
