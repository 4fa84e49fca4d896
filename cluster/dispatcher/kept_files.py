"""Decides which node keeps a task that moved while its first node was down.

A kept service is sent as a placeholder. That names no file, so it causes neither a receipt nor a
value, whatever the node reports. Source: docs/design/internals.md#a-node-returns.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import Final

import msgspec

from strongroom.cluster.control.policy import Action
from strongroom.cluster.control.rules.delivery import delivery
from strongroom.cluster.control.rules.placement import returned_nodes
from strongroom.cluster.dispatcher.link import Link
from strongroom.cluster.dispatcher.manifests import placeholder
from strongroom.cluster.dispatcher.receipts import CHANGES_PER_WRITE
from strongroom.cluster.host.system import Clock
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.protocol.wire import KeptVersion, ServiceAssignment, Use, VersionKey
from strongroom.cluster.store.records.audit import AuditEntry
from strongroom.cluster.store.records.services import FormerTaskState, LeaseLoss, task_id
from strongroom.cluster.store.sealed_store import SealedStore
from strongroom.cluster.store.steps import Replace, Write
from strongroom.cluster.store.view import View

_REASON: Final = "its task moved while this node was down, so it gets no new files"
_STATES: Final = {
    Use.RUNNING: FormerTaskState.RUNNING,
    Use.UNKNOWN: FormerTaskState.UNKNOWN,
    Use.IDLE: FormerTaskState.CLOSED,
}


@dataclass(slots=True)
class KeptFiles:
    """The state of one session."""

    store: SealedStore
    clock: Clock
    node_id: NodeId
    session_id: str
    capabilities: frozenset[str]
    held: frozenset[VersionKey]
    """By the Hello of an agent that reports no use."""
    _asked: frozenset[tuple[str, str]] = frozenset()
    """Service and node of the former tasks that the last request was for."""
    _number: int = 0
    _uses: dict[str, Use] = field(default_factory=dict)
    """By service id; without those for which a response is awaited."""

    def take(self, report: wire.UseReport) -> None:
        """Take the uses that the last request asked for."""
        if report.number == self._number:
            self._uses = {i: report.uses.get(i, Use.UNKNOWN) for i, _ in self._asked}

    async def settle(self, link: Link) -> bool:
        """Ask the agent, and write what follows from its reports. Raises what the store raises.

        Returns False while the node's next manifest depends on a response.
        """
        view = self.store.view
        if not self._asked and not view.has_former_tasks_concerning(self.node_id):
            return True
        for decide in (self._record_use, self._decide_as_replacement):
            while decide(view) is not None:
                await self.store.update(decide)
        if wire.USE not in self.capabilities:
            return True
        own = returned_nodes.list_of_node(view, self.node_id)
        former_tasks = (*own, *self._replaced_here(view))
        asked = frozenset((former.service.id, former.ended.node_id) for former in former_tasks)
        if asked != self._asked:
            # An earlier report may be from before a program started.
            for service_id, _ in asked ^ self._asked:
                self._uses.pop(service_id, None)
            self._asked, self._number = asked, self._number + 1
            await link.send(wire.UseRequest(self._number, tuple(sorted({i for i, _ in asked}))))
        return all(former.service.id in self._uses for former in own)

    def placeholders(self, view: View, agent: delivery.AgentFacts) -> dict[str, ServiceAssignment]:
        """Return assignments for the services whose files the node keeps, by service id."""
        if not view.has_former_tasks_concerning(self.node_id):
            return {}
        former_tasks = returned_nodes.list_of_node(view, self.node_id)
        tasks = [former.as_task() for former in former_tasks]
        refusals = delivery.find_refusals(view, delivery.Path.SESSION, self.node_id, agent, tasks)
        taken = {service_id for service_id, refusal in refusals.items() if not refusal.keeps_files}
        return {
            former.service.id: self._placeholder(view, former)
            for former in former_tasks
            if former.service.id not in taken
            and self._judge(view, former) is not FormerTaskState.CLOSED
        }

    def _replaced_here(self, view: View) -> Iterator[returned_nodes.FormerTask]:
        for former in returned_nodes.list_reported(view):
            task = view.tasks.get(task_id(ServiceId(former.service.id), self.node_id))
            if task is not None and task.record in returned_nodes.find_replacements(view, former):
                yield former

    def _judge(self, view: View, former: returned_nodes.FormerTask) -> FormerTaskState | None:
        """Return the state of a former task of this node; None until the agent has responded."""
        if not returned_nodes.is_permitted(view, former):
            return FormerTaskState.CLOSED
        if wire.USE in self.capabilities:
            is_asked = (former.service.id, self.node_id) in self._asked
            use = self._uses.get(former.service.id) if is_asked else None
            return None if use is None else _STATES[use]
        # An older agent keeps all files or none, and applies no new policy or lease to them.
        issued, kept = _issued(view, former), _select_kept(view, former)
        may_keep = (
            not self.held.isdisjoint(issued)
            and len(kept) == len(issued)
            and not any(version.wipe_on_lease_loss for version in kept)
            and not delivery.needs_of(view, former.service).has_policy
        )
        return FormerTaskState.UNKNOWN if may_keep else FormerTaskState.CLOSED

    def _placeholder(self, view: View, former: returned_nodes.FormerTask) -> ServiceAssignment:
        service, spec = former.service, former.service.spec
        empty = ServiceAssignment(service.id, service.name, spec.uid, spec.gid, wire.KEPT, ())
        return msgspec.structs.replace(
            placeholder(empty, _REASON), account=spec.account, kept=_select_kept(view, former)
        )

    def _is_current(self, view: View) -> bool:
        """Return whether this session speaks for its node; two would undo each other's writes."""
        status = view.node_statuses.get_intact(self.node_id)
        return status is not None and status.record.session_id == self.session_id

    def _record_use(self, view: View) -> Write | None:
        changes = (
            Replace(former.history, former.history_with(state))
            for former in (
                returned_nodes.list_of_node(view, self.node_id) if self._is_current(view) else ()
            )
            if (state := self._judge(view, former)) is not None
            and state is not former.ended.files_state
        )
        steps = tuple(islice(changes, CHANGES_PER_WRITE))
        return Write(steps) if steps else None

    def _decide_as_replacement(self, view: View) -> Write | None:
        for former in self._replaced_here(view) if self._uses and self._is_current(view) else ():
            if (former.service.id, former.ended.node_id) not in self._asked:
                continue
            use, now_s = self._uses.get(former.service.id, Use.UNKNOWN), self.clock.now_s()
            if steps := returned_nodes.decide_at_replacement(
                view, former, self.node_id, use, now_s
            ):
                what = "moved back to" if use is Use.IDLE else "taken over from"
                entry = AuditEntry(
                    at=now_s,
                    caller=f"node/{self.node_id}",
                    action=Action.PLACEMENT_CHANGE.value,
                    resource=f"service/{former.service.name}",
                    allowed=True,
                    detail=f"{what} {former.ended.node_name}",
                )
                return Write(tuple(steps), (entry,))
        return None


def _issued(view: View, former: returned_nodes.FormerTask) -> list[VersionKey]:
    receipts = view.receipts_of_task(ServiceId(former.service.id), former.ended.node_id)
    return [VersionKey(one.record.secret_id, one.record.version) for one in receipts]


def _select_kept(view: View, former: returned_nodes.FormerTask) -> tuple[KeptVersion, ...]:
    """Return the versions with an open receipt whose secrets the service still refers to."""
    earlier = view.holds.spec(former.as_task())
    references = (*former.service.spec.references, *(earlier.spec.references if earlier else ()))
    kept = []
    for key in _issued(view, former):
        same = [one for one in references if one.secret_id == key.secret_id]
        leases = [one.lease_s for one in same if one.on_lease_loss is LeaseLoss.WIPE]
        if same:
            lease_s = min(filter(None, leases), default=None)
            kept.append(KeptVersion(key.secret_id, key.version, bool(leases), lease_s))
    return tuple(kept)
