"""Explains to operators why a service has fewer tasks than it asks for. Pure.

The reason is worked out for one service, and not taken from a `placement.Plan`. A plan checks every
service, so an operator with many services would slow down `service inspect` for all others.
"""

from collections import Counter
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import chain, islice, takewhile
from typing import Final

from strongroom.cluster.control.policy import Principal
from strongroom.cluster.control.rules import causes
from strongroom.cluster.control.rules.delivery.delivery import (
    TO_CHECK_IMAGES,
    explain_unplaceable,
    needs_of,
    select_nodes,
)
from strongroom.cluster.control.rules.delivery.restrictions import MANUAL, explain_exclusion
from strongroom.cluster.control.rules.findings import about, fix, unhealthy
from strongroom.cluster.control.rules.placement.placement import (
    describe_left_out,
    describe_shortage,
    describe_wait,
    uid_seniority,
)
from strongroom.cluster.control.rules.services.constraints import (
    Constraint,
    NodePool,
    parse_constraint,
    unfit,
)
from strongroom.cluster.protocol.api.status import Finding, Fix
from strongroom.cluster.protocol.errors import IntegrityError
from strongroom.cluster.protocol.finding_codes import Code
from strongroom.cluster.protocol.ids import NodeId, ServiceId
from strongroom.cluster.store.records.members import NodeRecord, NodeState, NodeStatusRecord
from strongroom.cluster.store.records.services import (
    ServiceRecord,
)
from strongroom.cluster.store.view import View

SHORT_NAMED: Final = 10
"""The maximum number of services that `strongroom status` names as having too few tasks.

The number is limited because diagnosing each service requires a scan of all nodes.
"""


def shortage_reason(view: View, service: ServiceRecord) -> str:
    """Return why some tasks of a service cannot be placed, or "" if all can be placed.

    The result is based on the node states that are recorded in the store.
    """
    statuses = {stored.record.id: stored.record for stored in view.node_statuses.values()}
    tasks = view.tasks_of_service(ServiceId(service.id))
    with_task = {str(stored.record.node_id) for stored in tasks}
    uid_taken = _find_uid_conflicts(view, service, statuses, with_task)
    with_task -= uid_taken
    constraints = [parse_constraint(text) for text in service.spec.constraints]
    able = [
        stored.record for stored in view.nodes.values() if not unfit(stored.record, constraints)
    ]
    fitting = {node.id for node in _select_permitted(view, service, able)}
    ready = {
        node_id
        for node_id in fitting - with_task
        if node_id in statuses and statuses[node_id].state is NodeState.READY
    }
    unchecked = _select_without_image_check(view, service, ready)
    ready -= unchecked
    in_conflict = len(ready & uid_taken)
    if service.spec.replicas is None:
        if unchecked:
            return (
                f"it is missing on {len(unchecked)} of the nodes that fit: it has a signing "
                f"policy, and their agents cannot check images; {TO_CHECK_IMAGES}"
            )
        if not (with_task & fitting or ready):
            return f"it runs on no node: {_explain_obstacle(view, service, statuses)}"
        return describe_left_out(in_conflict) if in_conflict else ""
    down = {node_id for node_id, status in statuses.items() if status.state is NodeState.DOWN}
    steady = (with_task & fitting) - down
    missing = service.spec.replicas - len(steady) - len(ready - uid_taken)
    if missing <= 0:
        return ""
    if in_conflict:
        return describe_shortage(service.spec.replicas, missing, in_conflict)
    obstacle = _explain_obstacle(view, service, statuses)
    return f"{describe_wait(service.spec.replicas, missing)}: {obstacle}"


def list_stranded(view: View, node_id: str, service_ids: Iterable[str]) -> list[str]:
    """Return the names of the services in `service_ids` that lack a node without `node_id`.

    A replicated service needs a ready node for each replica, and a global service needs one in all.
    """
    statuses = {stored.record.id: stored.record for stored in view.node_statuses.intact()}
    others = [
        node
        for node in (stored.record for stored in view.nodes.intact())
        if node.id != node_id and node.id in statuses and statuses[node.id].state is NodeState.READY
    ]
    uids = Counter(stored.record.spec.uid for stored in view.services.intact())

    def is_stranded(service: ServiceRecord) -> bool:
        needs = needs_of(view, service)
        constraints = [parse_constraint(text) for text in service.spec.constraints]
        taken: set[str] = set()
        if uids[service.spec.uid] > 1:  # rare, and the search reads every service
            tasks = view.tasks_of_service(ServiceId(service.id))
            with_task = {str(task.record.node_id) for task in tasks}
            taken = _find_uid_conflicts(view, service, statuses, with_task)
        able = (
            node
            for node in others
            if node.id not in taken and not unfit(node, constraints)
            if not explain_unplaceable(needs, node, bool(statuses[node.id].checks_images))
        )
        wanted = 1 if service.spec.replicas is None else service.spec.replicas
        return len(list(islice(able, wanted))) < wanted

    names = []
    for stored in view.services.intact(frozenset(service_ids)):
        with suppress(IntegrityError):  # damage must not stop an eviction; `status` reports it
            if is_stranded(stored.record):
                names.append(stored.record.name)
    return sorted(names)


def list_services_on(view: View, node_id: str) -> set[str]:
    """Return the ids of the services with a task on a node, or none if a task is damaged."""
    with suppress(IntegrityError):
        return {task.record.service_id for task in view.tasks_of_node(NodeId(node_id))}
    return set()


def _select_permitted(
    view: View, service: ServiceRecord, nodes: Iterable[NodeRecord]
) -> list[NodeRecord]:
    """Return those of `nodes` on which the delivery rules allow `service`.

    This does not check whether a node's agent can verify image signatures.
    """
    needs = needs_of(view, service)
    return [node for node in nodes if not explain_unplaceable(needs, node)]


def _select_without_image_check(view: View, service: ServiceRecord, node_ids: set[str]) -> set[str]:
    """Return the nodes in `node_ids` that cannot verify images, if `service` requires that.

    The result is empty if the service has no signing policy. Pass only ready nodes that meet all
    other requirements of the service.
    """
    needs, pool = needs_of(view, service), NodePool()
    if not needs.has_policy:
        return set()
    for node_id in node_ids:
        pool.add(view.nodes[node_id].record, view.node_statuses[node_id].record.checks_images)
    return node_ids - select_nodes(needs, pool, node_ids)


def _explain_obstacle(
    view: View, service: ServiceRecord, statuses: dict[str, NodeStatusRecord]
) -> str:
    """Return a message that says why no node can take a task of `service`, and what to do."""
    constraints = [parse_constraint(text) for text in service.spec.constraints]
    nodes = [stored.record for stored in view.nodes.values() if stored.record.revoked_at is None]
    if not nodes:
        return "the cluster has no node; add one with `strongroom-agent join`"
    for constraint in constraints:
        if not any(constraint.holds(node) for node in nodes):
            return f"no node satisfies {constraint}{_advise_on_label(constraint, nodes)}"
    nodes = [node for node in nodes if all(constraint.holds(node) for constraint in constraints)]
    if not nodes:
        return "no node satisfies all constraints together"
    which = "node that fits" if constraints else "node"
    closed = explain_exclusion(view, service, nodes)
    if not closed:
        return _explain_obstacle_among(view, service, statuses, nodes, which)
    permitted = _select_permitted(view, service, nodes)
    if not permitted:
        return f"every {which} is {closed}; see {MANUAL}"
    obstacle = _explain_obstacle_among(view, service, statuses, permitted, "permitted node")
    return f"{obstacle}; every other {which} is {closed}"


def _advise_on_label(constraint: Constraint, nodes: list[NodeRecord]) -> str:
    if not (constraint.key and constraint.equal):
        return ""
    label = f"{constraint.key}={constraint.value}"
    # The node stays the admin's choice, and the reader may have no right to see nodes.
    command = f"strongroom node update NODE --label-add {label}"
    if any(constraint.key in node.labels for node in nodes):
        return (
            "; changing a node's label can end other services there, so an admin first tries "
            f"`{command} --dry-run`"
        )
    return f"; an admin labels one with `{command}`"


def _explain_obstacle_among(
    view: View,
    service: ServiceRecord,
    statuses: dict[str, NodeStatusRecord],
    nodes: Iterable[NodeRecord],
    which: str,
) -> str:
    """Return why none of `nodes` can take a new task of `service`.

    `which` is the phrase that the message uses for these nodes, such as "permitted node".
    """
    nodes = [node for node in nodes if not unfit(node, ())]
    if not nodes:
        return f"every {which} is drained; see `strongroom node ls`"
    ready = {
        node.id
        for node in nodes
        if node.id in statuses and statuses[node.id].state is NodeState.READY
    }
    if not ready:
        step = "it waits for admission" if all(node.waits for node in nodes) else "start its agent"
        return f"no active {which} is ready; {step}, see `strongroom node ls`"
    if _select_without_image_check(view, service, ready):
        return f"it has a signing policy, and no free {which} can check images; {TO_CHECK_IMAGES}"
    return f"every ready {which} has a task of it already"


def short_of_tasks(view: View, service: ServiceRecord) -> bool:
    """Return whether a service has too few tasks on nodes that are not down or unresponsive."""
    away = _count_down(view, service) + len(_list_hung(view, service))
    up = len(view.tasks_of_service(ServiceId(service.id))) - away
    # A global service is to run wherever it fits, but at least somewhere.
    return up < (1 if service.spec.replicas is None else service.spec.replicas)


def _list_hung(view: View, service: ServiceRecord) -> list[NodeRecord]:
    """Return the unresponsive nodes that have a task of a service."""
    node_ids = (task.record.node_id for task in view.tasks_of_service(ServiceId(service.id)))
    hung = frozenset(node_id for node_id in node_ids if causes.is_hung(view, node_id))
    return [stored.record for stored in view.nodes.intact(hung)] if hung else []


def _count_down(view: View, service: ServiceRecord) -> int:
    """Return how many tasks of a service are on nodes that are down."""
    tasks = view.tasks_of_service(ServiceId(service.id))
    statuses = (view.node_statuses.get(task.record.node_id) for task in tasks)
    return sum(status is not None and status.record.state is NodeState.DOWN for status in statuses)


def shortages(
    view: View, principal: Principal, services: Iterable[ServiceRecord], named: int = SHORT_NAMED
) -> Iterable[Finding]:
    """Yield a `status` finding for each service that has too few tasks.

    After the first `named` services, a single finding counts the remaining services.
    """
    short = [service for service in services if short_of_tasks(view, service)]
    nodes = (stored.record for stored in view.nodes.values()) if short else ()
    absent = {node.id: node for node in nodes if causes.find_absence(view, node)}
    for service in short[:named]:
        if hung := _list_hung(view, service):
            reason = f"tasks on unresponsive nodes do not move, and it has {len(hung)}"
            reason = "; ".join(filter(None, (shortage_reason(view, service), reason)))
        elif service.spec.replicas is None:
            statuses = {stored.record.id: stored.record for stored in view.node_statuses.values()}
            reason = f"it runs on no node: {_explain_obstacle(view, service, statuses)}"
        else:
            reason = shortage_reason(view, service)
        if reason:  # else placement is about to place them
            down = _count_down(view, service)
            placed = f" ({down} placed on nodes that are down)" if down else ""
            why = f"service {service.name} lacks nodes{placed}: {reason}"
            subject, see = about("service", service.name), f"service inspect {service.name}"
            finding = unhealthy(Code.SERVICE_LACKS_TASKS, why, subject, see=see)
            if remedy := _propose_update(view, service):
                finding["fixes"] = [remedy]
            awaited = _find_awaited(view, service, absent)
            yield {**finding, **causes.blame_nodes(view, principal, awaited)}
    if rest := short[named:]:
        why = f"services that lack nodes: {len(rest)}{' more' if named else ''}"
        finding = unhealthy(Code.SERVICE_LACKS_TASKS, why, about("service"), see="service ls")
        each = list(takewhile(bool, (_find_awaited(view, service, absent) for service in rest)))
        awaited = list(chain(*each)) if len(each) == len(rest) else []
        yield {**finding, **causes.blame_nodes(view, principal, awaited)}


def _find_awaited(
    view: View, service: ServiceRecord, absent: Mapping[str, NodeRecord]
) -> list[NodeRecord]:
    """Return nodes whose return would give a service all its tasks, or none.

    These are nodes of `absent`, and unresponsive nodes that have one of its tasks.
    """
    absent = {**absent, **{node.id: node for node in _list_hung(view, service)}}
    if not absent:
        return []
    placed = {str(task.record.node_id) for task in view.tasks_of_service(ServiceId(service.id))}
    wanted = 1 if service.spec.replicas is None else service.spec.replicas
    missing = max(wanted - len(placed - absent.keys()), 0)
    needs = needs_of(view, service)
    constraints = [parse_constraint(text) for text in service.spec.constraints]
    candidates = chain(
        (absent[node_id] for node_id in sorted(placed) if node_id in absent),
        (node for node in absent.values() if node.id not in placed),
    )
    able = (
        node
        for node in candidates
        if not unfit(node, constraints) and not explain_unplaceable(needs, node)
    )
    awaited = list(islice(able, missing))
    return awaited if len(awaited) == missing else []


def _propose_update(view: View, service: ServiceRecord) -> Fix | None:
    """Suggest a `service update` command for a service that has too few tasks.

    If no node meets the service's constraints, the command removes constraints. If there are too
    few nodes, it lowers the number of replicas. Returns None if neither applies, for example if
    nodes are merely down.
    """
    nodes = [stored.record for stored in view.nodes.values() if stored.record.revoked_at is None]
    if not nodes:
        return None
    update = "service", "update", service.name
    removals: list[str] = []
    for text in service.spec.constraints:
        if fitting := list(filter(parse_constraint(text).holds, nodes)):
            nodes = fitting
        else:
            removals += ["--constraint-rm", text]
    if removals:
        return fix("If other nodes may have its secrets, let it run there", *update, *removals)
    room = len(_select_permitted(view, service, nodes))
    if 0 < room < (service.spec.replicas or 0):
        when = "Each task needs its own node; add nodes, or run fewer tasks"
        return fix(when, *update, "--replicas", str(room))
    return None


def _find_uid_conflicts(
    view: View, service: ServiceRecord, statuses: dict[str, NodeStatusRecord], with_task: set[str]
) -> set[str]:
    """Return the nodes that `service` cannot use because another service there has the same uid.

    `with_task` holds the nodes on which `service` already runs. Such a node is returned only if the
    other service had the uid first. Nodes with given volumes are never returned, because services
    may share a uid there.
    """
    earlier_uids = view.holds.earlier_uids()
    uids = {service.spec.uid, *earlier_uids.get(service.id, ())}
    conflicts: set[str] = set()
    for rival in (stored.record for stored in view.services.values()):
        shares_uid = rival.spec.uid in uids or not uids.isdisjoint(earlier_uids.get(rival.id, ()))
        if not shares_uid or rival.id == service.id:
            continue
        is_senior = uid_seniority(rival) < uid_seniority(service)
        nodes = {str(task.record.node_id) for task in view.tasks_of_service(ServiceId(rival.id))}
        conflicts |= nodes if is_senior else nodes - with_task
    # On a node with given volumes, several services may have one uid.
    return {
        node_id
        for node_id in conflicts
        if node_id not in statuses or statuses[node_id].mounts != "given"
    }
