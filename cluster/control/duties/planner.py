"""Plans task placement incrementally, so that the cost of a plan depends on what changed.

The rules in `rules.placement` can evaluate the whole cluster. With thousands of nodes, that is too
slow to repeat whenever a node joins. So the planner evaluates only what a change can affect, with
the same result:

- If a node or its tasks change, it evaluates those tasks and the services that may need the node.
- If a service changes, it evaluates that service and all services with the same uid.
- If a signing policy or a confinement changes, it evaluates everything.

A replacement for a lost task normally goes to the suitable node with the least load. A placement
preference or a shared uid makes the choice depend on the service's other tasks too. The plan is
then repeated with those tasks included.

The whole cluster is also evaluated every `FULL_PERIOD_S`, and in every plan while a record is
damaged. Long computations yield to the event loop regularly.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

import structlog

from strongroom.cluster.control.duties.node_states import NodeStates
from strongroom.cluster.control.duties.unhealthy_tasks import UnhealthyTasks
from strongroom.cluster.control.rules.delivery import delivery
from strongroom.cluster.control.rules.placement import task_history
from strongroom.cluster.control.rules.placement.damage import without_services
from strongroom.cluster.control.rules.placement.placement import Changes, Part, Plan
from strongroom.cluster.control.rules.services.constraints import NodePool, parse_constraint, unfit
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol.ids import ManagerId, NodeId, ServiceId
from strongroom.cluster.store.records.kinds import Kind, Record
from strongroom.cluster.store.records.members import NodeRecord, NodeState
from strongroom.cluster.store.records.secrets import SecretRecord
from strongroom.cluster.store.records.services import ServiceRecord, TaskRecord
from strongroom.cluster.store.view import View, ViewChange

log = structlog.get_logger(__name__)

FULL_PERIOD_S: Final = 15.0
LOOKS_PER_TURN: Final = 2_000
"""How many tasks and nodes the planner examines before it yields to the event loop.

The planner always finishes the current service first.
"""


@dataclass(slots=True)
class _Changed:
    """The ids of the nodes and services that changed since task placement was last planned.

    This class is also used for a plan's *scope*: the nodes and services that the plan must
    evaluate.
    """

    everything: bool = False
    nodes: set[str] = field(default_factory=set)
    services: set[str] = field(default_factory=set)
    counts: set[str] = field(default_factory=set)
    """The services that gained or lost a task."""


class Planner:
    """Decides which tasks to create, move or remove.

    The planner has its own copy of the nodes and services, which only `plan` updates. The copy
    therefore stays consistent when planning yields to the event loop and the store changes.

    Create a new instance each time this manager is elected to run the duties.
    """

    def __init__(
        self, view: View, clock: Clock, alive: Callable[[], Collection[ManagerId]]
    ) -> None:
        """Create a planner; `alive` is a function that returns the running managers' ids."""
        self._view, self._clock, self._alive = view, clock, alive
        self.node_states = NodeStates(clock.monotonic_s())
        self.unhealthy = UnhealthyTasks()
        self.computing_s = 0.0
        """The seconds spent computing the last plan, excluding time yielded to the event loop."""
        self.down: list[str] = []
        """The ids of the nodes that the last plan evaluated and found to be down."""
        self._changed = _Changed(everything=True)
        self._full_at_s = 0.0
        self._managers: frozenset[ManagerId] = frozenset()
        self._nodes = _Nodes()
        self._services = _Services()
        self._to_move: Mapping[str, str] = {}
        """The unhealthy tasks that should move to another node, as {task id: reason}."""
        self._waiting: dict[str, str] = {}
        """Service id -> the last logged reason why the service cannot be placed."""
        self._short: set[str] = set()
        """The ids of the services that lack replicas because too few suitable nodes exist."""
        self._pending_services: Collection[str] = ()
        """The ids of the services whose tasks the last plan creates, moves or removes."""
        self._generations: dict[str, int] = {}
        """Each service's generation (write counter) when it was last evaluated on all nodes."""

    def notice(self, change: ViewChange) -> bool:
        """Remember a store change for the next plan; return whether it can affect placement."""
        changed, matters = self._changed, self.unhealthy.notice(change)
        for kind, record_id, before, after in change.changed:
            if kind is Kind.NODE or kind is Kind.NODE_STATUS:
                changed.nodes.add(record_id)
            elif kind is Kind.SERVICE:
                changed.services.add(record_id)
            elif isinstance(task := after or before, TaskRecord):
                changed.nodes.add(task.node_id)
                changed.counts.add(task.service_id)
            elif kind is Kind.SIGNING_POLICY or _confinement_of(before) != _confinement_of(after):
                changed.everything = True
            # A change of a manager matters too: `_refresh` finds out whether it has failed.
            elif kind is not Kind.MANAGER:
                continue
            matters = True
        return matters

    def is_due(self) -> bool:
        """Return whether an unreachable node or an unhealthy task requires a new placement plan."""
        has_silent_nodes = self.node_states.next_look_s(self._clock.monotonic_s()) is not None
        return has_silent_nodes or self.unhealthy.is_due(self._clock.now_s())

    def look_again(self) -> None:
        """Make the next plan evaluate all services and nodes."""
        self._changed.everything = True

    def get_placed_generation(self, service_id: str) -> int | None:
        """Return a service's generation if all its tasks are placed, or else None.

        The generation counts the writes to the service's record. It shows for which settings the
        tasks were placed.
        """
        stored = self._view.services.get(service_id)
        if stored is None or service_id in self._pending_services or service_id in self._short:
            return None
        is_judged = self._generations.get(service_id) == stored.generation
        return stored.generation if is_judged and not self._awaits_node(stored.record) else None

    def _awaits_node(self, service: ServiceRecord) -> bool:
        """Return whether a global service is waiting for a node whose manager has just failed.

        A global service needs a task on every suitable node, but this node cannot get a task now.
        The wait is short: the node soon connects to another manager, or else counts as down.
        """
        if service.spec.replicas is not None:
            return False
        for node_id in self.node_states.counting() - self._nodes.placed.get(service.id, set()):
            node = self._nodes.records.get(node_id)
            status = self._view.node_statuses.get_intact(node_id)
            if (
                node is not None
                and not node.waits
                and status is not None
                and status.record.state is NodeState.READY
                and self._nodes.states.get(node_id) is NodeState.UNKNOWN
                and not unfit(node, [parse_constraint(text) for text in service.spec.constraints])
            ):
                return True
        return False

    def is_current(self, task: TaskRecord) -> bool:
        """Return whether a planned task may still be created.

        The result is False if its service or node has changed, which can happen while a large plan
        is being written. The next plan then reconsiders the task.
        """
        service, node = self._view.services.get(task.service_id), self._view.nodes.get(task.node_id)
        if (
            service is not None
            and node is not None
            and service.record == self._services.records.get(task.service_id)
            and node.record == self._nodes.records.get(task.node_id)
        ):
            return True
        self._changed.nodes.add(task.node_id)
        self._changed.counts.add(task.service_id)
        return False

    async def plan(self) -> Changes:
        """Compute which tasks must be created or removed.

        If you cannot write all of the returned changes to the store, call `look_again`.
        """
        self.computing_s = 0.0
        scope = _Changed()
        started_s = self._clock.monotonic_s()
        while True:
            self._refresh(scope)
            generations = self._generations_of(scope.services)
            plan, looks = self._plan_for(scope), 0
            for new_looks in plan.steps():
                looks += new_looks
                if looks >= LOOKS_PER_TURN:
                    self.computing_s += self._clock.monotonic_s() - started_s
                    await asyncio.sleep(0)
                    started_s, looks = self._clock.monotonic_s(), 0
            if not plan.undecided:
                break
            # The part was too small for these services: plan again with all their tasks.
            scope.services |= plan.undecided
        changes = plan.changes()
        self._remember_result(generations, changes)
        self.down = sorted(
            node_id for node_id in scope.nodes if self._nodes.states.get(node_id) is NodeState.DOWN
        )
        self.computing_s += self._clock.monotonic_s() - started_s
        # A service that needs a damaged record neither gains nor loses a task.
        ids = {task.service_id for task in (*changes.create, *changes.remove)}
        return without_services(
            changes,
            {
                service_id
                for service_id in ids
                if delivery.is_service_frozen(self._view, service_id)
            },
        )

    def _refresh(self, scope: _Changed) -> None:
        """Update the cached nodes and services from the store, and add changed ids to `scope`."""
        view, changed, now_s = self._view, self._changed, self._clock.monotonic_s()
        self._changed = _Changed()
        managers = frozenset(self._alive())
        if changed.everything or view.faults or now_s >= self._full_at_s:
            self._full_at_s = now_s + FULL_PERIOD_S
            # The known ids too, so that removed services and nodes are forgotten.
            changed.services.update(view.services, self._services.records)
            changed.nodes.update(view.nodes, view.node_statuses)
            changed.nodes.update(self._nodes.records, self._nodes.services)
            for task in view.tasks.values():
                changed.services.add(task.record.service_id)
                changed.nodes.add(task.record.node_id)
            self.unhealthy.look_again()
        elif managers != self._managers:
            # A node's state depends on whether its manager runs; see `node_states`.
            changed.nodes.update(view.node_statuses)
        self._managers = managers
        scope.services |= self._refresh_nodes(changed.nodes)
        scope.services |= self._services.refresh(view, changed.services)
        if self.unhealthy.is_due(self._clock.now_s()):
            self._to_move = {}
            with view.suspensions.skip_if_damaged("moving unhealthy tasks"):
                self._to_move = self.unhealthy.judge(view, self._clock.now_s())
        moving = (view.tasks.get(task_id) for task_id in self._to_move)
        scope.services.update(task.record.service_id for task in moving if task is not None)
        scope.services = self._services.with_same_uids(scope.services)
        scope.nodes |= changed.nodes
        scope.counts |= changed.counts

    def _refresh_nodes(self, node_ids: set[str]) -> set[str]:
        """Update the cached records and states of the nodes in `node_ids`.

        Any other node whose state has changed, for example by a timeout, is added to `node_ids`.

        Returns the ids of the services that may have all their replicas again, because a node has
        come back.
        """
        view, known = self._view, self._nodes.states
        judged = node_ids | self.node_states.counting()
        statuses = [
            stored.record for node_id in judged if (stored := view.node_statuses.get(node_id))
        ]
        refusals = {
            node_id: delivery.find_node_refusal(view, delivery.Path.PLACEMENT, node_id)
            for node_id in judged
        }
        waiting = {
            node_id for node_id, refusal in refusals.items() if refusal and refusal.keeps_files
        }
        self.node_states.forget(judged.difference(status.id for status in statuses))
        states = self.node_states.judge(
            statuses, self._managers, self._clock.monotonic_s(), waiting
        )
        node_ids.update(
            node_id for node_id in judged if states.get(node_id) is not known.get(node_id)
        )
        returned: set[str] = set()
        for node_id in node_ids:
            was_down = known.get(node_id) is NodeState.DOWN
            self._nodes.refresh(view, node_id, states.get(node_id))
            if was_down and states.get(node_id) is not NodeState.DOWN:
                returned |= self._short.intersection(self._nodes.services.get(node_id, ()))
        replicas = {
            service_id: self._services.records[service_id].spec.replicas or 0
            for service_id in returned
        }
        return {
            service_id
            for service_id in returned
            if len(self._nodes.placed[service_id]) >= replicas[service_id]
        }

    def _plan_for(self, scope: _Changed) -> Plan:
        """Return a `Plan` that covers everything that the changes in `scope` can affect.

        The plan has not been run yet.
        """
        view, nodes = self._view, self._nodes
        groups = [view.tasks_of_service(ServiceId(service_id)) for service_id in scope.services]
        groups += [view.tasks_of_node(NodeId(node_id)) for node_id in scope.nodes]
        tasks = {stored.record.id: stored.record for group in groups for stored in group}
        ids = scope.services | scope.counts | {task.service_id for task in tasks.values()}
        # Only these services could want a changed node without having lost a task.
        if scope.nodes:
            ids |= self._services.global_ids | self._short
        services = [
            service
            for service_id in ids
            if (service := self._services.records.get(service_id)) is not None
        ]
        plan = Plan(
            services, nodes.records, nodes.states, tasks.values(), self._clock.now_s(),
            nodes.shared_uids, self._services.earlier_uids,
        )  # fmt: skip
        competing = set(filter(self._services.competes, ids))
        plan.set_part(
            Part(
                whole=scope.services, node_ids=scope.nodes, placed=nodes.placed,
                competing=competing, short=self._short, load=nodes.load, pool=nodes.pool,
            )
        )  # fmt: skip
        plan.set_health(self._to_move, task_history.nodes_to_avoid(view, self._clock.now_s(), ids))
        plan.set_returned_nodes(task_history.nodes_with_former_tasks(view, ids))
        plan.set_needs(
            {service.id: delivery.needs_of(view, service) for service in services},
            nodes.checks_images,
        )
        return plan

    def _generations_of(self, service_ids: Iterable[str]) -> dict[str, int | None]:
        services = {service_id: self._view.services.get(service_id) for service_id in service_ids}
        return {
            service_id: None if stored is None else stored.generation
            for service_id, stored in services.items()
        }

    def _remember_result(self, generations: Mapping[str, int | None], changes: Changes) -> None:
        """Remember which services still wait for placement, and log each new reason for waiting.

        `changes` is the result of the latest plan. `generations` maps each fully evaluated service
        to the generation that the plan saw. None means that the service was removed.
        """
        self._pending_services = changes.pending_services()
        reasons = {str(skipped.service_id): skipped.reason for skipped in changes.skipped}
        for service_id, reason in reasons.items():
            if self._waiting.get(service_id) != reason:
                log.info("placement.waiting", service_id=service_id, reason=reason)
        for service_id, generation in generations.items():
            self._waiting.pop(service_id, None)
            self._short.discard(service_id)
            if generation is None:
                self._generations.pop(service_id, None)
            else:
                self._generations[service_id] = generation
        self._waiting |= reasons
        self._short.update(skipped.service_id for skipped in changes.skipped if skipped.is_short)


class _Nodes:
    """The planner's copy of each node's record, state and tasks, by node id."""

    def __init__(self) -> None:
        self.records: dict[str, NodeRecord] = {}
        self.states: dict[str, NodeState] = {}
        self.load: Counter[str] = Counter()
        self.services: dict[str, list[str]] = {}
        """Maps a node's id to the ids of the services that have a task on the node."""
        self.placed: dict[str, set[str]] = {}
        """Maps a service's id to the ids of the nodes on which the service has a task."""
        self.shared_uids: set[str] = set()
        """The ids of the nodes on which two services are allowed to have the same uid.

        On these nodes, Docker gives each service its own volume, so isolation does not depend on
        uids.
        """
        self.checks_images: dict[str, bool | None] = {}
        self.pool = NodePool()

    def refresh(self, view: View, node_id: str, state: NodeState | None) -> None:
        """Update one cached node from `view`; `state` is None if the node has no status record."""
        if (before := self.records.pop(node_id, None)) is not None:
            self.pool.discard(before)
        for known in (self.states, self.load, self.checks_images):
            known.pop(node_id, None)
        self.shared_uids.discard(node_id)
        self._refresh_tasks(view, node_id)
        if state is not None:
            status = view.node_statuses[node_id].record
            self.states[node_id], self.checks_images[node_id] = state, status.checks_images
            if status.mounts == "given":
                self.shared_uids.add(node_id)
        if (node := view.nodes.get(node_id)) is not None:
            self.records[node_id] = node.record
            self.load[node_id] = len(self.services.get(node_id, ()))
            if state is NodeState.READY:
                self.pool.add(node.record, self.checks_images[node_id])

    def _refresh_tasks(self, view: View, node_id: str) -> None:
        for service_id in self.services.pop(node_id, ()):
            self.placed[service_id].discard(node_id)
            if not self.placed[service_id]:
                del self.placed[service_id]
        for task in view.tasks_of_node(NodeId(node_id)):
            self.services.setdefault(node_id, []).append(task.record.service_id)
            self.placed.setdefault(task.record.service_id, set()).add(node_id)


class _Services:
    """The planner's cache of service records, indexed by service id and by Unix uid."""

    def __init__(self) -> None:
        self.records: dict[str, ServiceRecord] = {}
        self.global_ids: set[str] = set()
        self.earlier_uids: Mapping[str, frozenset[int]] = {}
        self._uids: dict[str, frozenset[int]] = {}
        self._by_uid = defaultdict[int, set[str]](set)

    def refresh(self, view: View, service_ids: Iterable[str]) -> set[str]:
        """Reload the services in `service_ids`, and return the ids of all services to plan again.

        Services with the same uid keep each other off a node. So the result includes those that
        shared a uid with a reloaded service: a node may be free for them now.

        A service is also reloaded if a rollout has changed which uids its tasks use.
        """
        earlier_uids = view.holds.earlier_uids()
        changed = {
            *service_ids,
            *(service_id for service_id, _ in earlier_uids.items() ^ self.earlier_uids.items()),
        }
        affected = self.with_same_uids(changed)
        self.earlier_uids = earlier_uids
        for service_id in changed:
            self._remove(service_id)
            if (stored := view.services.get(service_id)) is not None:
                self._add(stored.record)
        return affected

    def competes(self, service_id: str) -> bool:
        """Return whether a service has the same uid as another service.

        Such services compete for nodes, because they normally cannot run on the same node.
        """
        return any(len(self._by_uid[uid]) > 1 for uid in self._uids.get(service_id, ()))

    def with_same_uids(self, service_ids: Iterable[str]) -> set[str]:
        """Return `service_ids` together with all services that share a uid with them.

        The search is transitive, because a service can have two uids during a rollout.
        """
        related, seen = set(service_ids), set[int]()
        unread = list(related)
        while unread:
            for uid in self._uids.get(unread.pop(), frozenset()) - seen:
                seen.add(uid)
                unread += self._by_uid[uid] - related
                related |= self._by_uid[uid]
        return related

    def _add(self, service: ServiceRecord) -> None:
        self.records[service.id] = service
        if service.spec.replicas is None:
            self.global_ids.add(service.id)
        self._uids[service.id] = frozenset(
            (service.spec.uid, *self.earlier_uids.get(service.id, ()))
        )
        for uid in self._uids[service.id]:
            self._by_uid[uid].add(service.id)

    def _remove(self, service_id: str) -> None:
        self.records.pop(service_id, None)
        self.global_ids.discard(service_id)
        for uid in self._uids.pop(service_id, ()):
            self._by_uid[uid].discard(service_id)
            if not self._by_uid[uid]:
                del self._by_uid[uid]


def _confinement_of(record: Record | None) -> tuple[str, ...]:
    return record.confined_to if isinstance(record, SecretRecord) else ()
