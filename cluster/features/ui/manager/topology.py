"""Collects the data for the web UI's live cluster diagram.

The data shows which manager each node is connected to, and which secret versions were last sent to
the node. No field can hold a secret value.

The response must stay small even with thousands of nodes. Nodes are then summarised in groups. Long
lists are truncated, with the failing items first.
"""

from collections import defaultdict
from collections.abc import Iterator
from itertools import islice
from typing import Final

from strongroom.cluster.control.policy import Action, Principal, Resource
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.control.rules.delivery.receipts import node_state
from strongroom.cluster.control.rules.placement.shortages import short_of_tasks
from strongroom.cluster.control.rules.secrets.references import holding_services
from strongroom.cluster.control.rules.services import verdicts
from strongroom.cluster.features.ui.manager.not_given import find_given, find_not_given
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.topology import (
    FailingTask,
    NewestChange,
    NodeGroup,
    PlacedService,
    SecretSpread,
    Topology,
    TopologyNode,
)
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId
from strongroom.cluster.store.records.deliveries import ReceiptRecord, RolloutKind
from strongroom.cluster.store.records.kinds import Kind
from strongroom.cluster.store.records.members import NodeRecord, NodeState
from strongroom.cluster.store.records.services import task_id
from strongroom.cluster.store.view import View

DETAILED: Final = 12
"""The maximum number of nodes that the cluster diagram shows individually, not in groups."""
SERVICES: Final = 4
"""The default number of services listed for each node. The rest are only counted."""
MOST_SECRETS: Final = 4
"""How many recently sent secrets and configs are listed for each service."""
EVICTED_S: Final = 600.0
"""How long an evicted node remains visible in the web UI's cluster diagram."""
NAMED: Final = 12
"""The maximum number of names in each of the cluster diagram's three lists of problems.

One list has disconnected nodes, one has failing tasks, and one has services with too few tasks.
"""


class TopologyReader:
    """Serves the data for the web UI's cluster diagram, after checking the operator's rights."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    def read(
        self,
        principal: Principal,
        *,
        services: int | None = None,
        secret: str = "",
        not_given: bool = False,
    ) -> Topology:
        """Check the rights of `principal`, and return the data for the cluster diagram.

        At most `services` services are listed per node. `secret` is the name of a secret to
        highlight. Set `not_given` to include the secrets that the nodes never received.
        """
        self._requests.check(principal, Action.NODE_EXPOSURE, Resource(Kind.NODE.value))
        if not_given:  # root on a manager's machine sees deliveries, but lists no secrets
            self._requests.check(principal, Action.SECRET_LIST, Resource(Kind.SECRET.value))
        view, now_s = self._requests.store.view, self._requests.clock.now_s()
        return topology(view, now_s, services, secret, not_given=not_given)


def topology(
    view: View,
    now_s: float,
    services: int | None = None,
    secret: str = "",
    *,
    not_given: bool = False,
) -> Topology:
    """Return the data for the cluster diagram: the nodes, their services and their secrets.

    In a large cluster, nodes that are connected to the same manager are summarised as one group.

    `services` is the maximum number of services per node. `secret` is the name of a secret to
    highlight; truncating a list never removes it. Set `not_given` to include the secrets that the
    nodes never received.
    """
    nodes = sorted(
        (
            stored.record
            for stored in view.nodes.values()
            if stored.record.revoked_at is None or now_s - stored.record.revoked_at < EVICTED_S
        ),
        key=lambda node: (node.name, node.id),
    )
    found = view.secret_by_name(secret) if secret else None
    chosen = SecretId(found.record.id) if found is not None else None
    held = _list_held(view, chosen) if chosen else []
    result: Topology
    if len(nodes) <= DETAILED:
        most = SERVICES if services is None else services
        result = {
            "found": len(nodes),
            "nodes": [_node(view, node, most, chosen, held) for node in nodes],
        }
    else:
        nodes = [node for node in nodes if node.revoked_at is None]
        result = _groups(view, nodes, chosen)
    if not_given:
        _add_not_given(result, view, nodes, chosen)
    short = (
        stored.record for stored in view.services.intact() if short_of_tasks(view, stored.record)
    )
    if waiting := sorted(service.name for service in short):
        result["waiting"], result["waiting_found"] = waiting[:NAMED], len(waiting)
    if secret:
        result["chosen"] = None if found is None else _spread_of(found.record.name, held)
    return result


def _add_not_given(
    result: Topology, view: View, nodes: list[NodeRecord], chosen: SecretId | None
) -> None:
    if "groups" not in result:
        for described, node in zip(result["nodes"], nodes, strict=True):
            described["not_given"] = find_not_given(view, [node], chosen)
        return
    result["not_given"] = find_not_given(view, nodes, chosen)
    if chosen is not None:
        result["chosen_not_given"] = sum(chosen not in find_given(view, node) for node in nodes)


def _list_held(view: View, secret_id: SecretId) -> list[ReceiptRecord]:
    return [
        receipt for receipt in view.scan_receipts("secret", secret_id) if not receipt.dropped_at
    ]


def _spread_of(name: str, held: list[ReceiptRecord]) -> SecretSpread:
    return {
        "nodes": len({receipt.node_id for receipt in held}),
        "services": len({receipt.service_id for receipt in held}),
        "name": name,
    }


def _manager(view: View, manager_id: str) -> str | None:
    stored = view.managers.get(manager_id)
    return stored.record.name if stored is not None else None


# --- node by node ---------------------------------------------------------------------------------


def _node(
    view: View, node: NodeRecord, most: int, chosen: SecretId | None, of_chosen: list[ReceiptRecord]
) -> TopologyNode:
    node_id = NodeId(node.id)
    state, is_gone = node_state(view, node_id), node.revoked_at is not None
    status = view.node_statuses.get(node_id)
    names = _service_names(view, node_id, evicted=is_gone)
    errors = {
        service_id: verdicts.judge_task(view, found.record).failure
        for service_id in (() if is_gone else names)
        if (found := view.tasks.get_intact(task_id(service_id, node_id))) is not None
    }
    holders = {receipt.service_id for receipt in of_chosen if receipt.node_id == node_id}
    ordered = sorted(names, key=lambda key: (not errors.get(key), key not in holders, names[key]))
    services = [_service(view, node_id, key, names[key], chosen) for key in ordered[:most]]
    for service, service_id in zip(services, ordered, strict=False):
        if error := errors.get(service_id):
            service["error"] = error
    since = node.revoked_at if is_gone else status.record.since if status else None
    connected = status is not None and not is_gone and status.record.state is NodeState.READY
    return {
        "name": node.name,
        "state": state,
        "since": iso_time(since),
        "manager": _manager(view, status.record.manager_id) if status and connected else None,
        "services": services,
        "more": len(ordered) - len(services),
    }


def _service_names(view: View, node_id: NodeId, *, evicted: bool) -> dict[ServiceId, str]:
    """Return the names of a node's services, by id.

    For an evicted node, these are the services whose secrets it may still have.
    """
    if evicted:
        held = view.scan_receipts("node", node_id)
        return {
            receipt.service_id: receipt.service_name for receipt in held if not receipt.dropped_at
        }
    found = (view.services.get(task.record.service_id) for task in view.tasks_of_node(node_id))
    return {
        ServiceId(stored.record.id): stored.record.name for stored in found if stored is not None
    }


def _service(
    view: View, node_id: NodeId, service_id: ServiceId, name: str, chosen: SecretId | None
) -> PlacedService:
    newest: dict[SecretId, ReceiptRecord] = {}
    for stored in view.receipts_of_task(service_id, node_id):
        receipt = stored.record
        before = newest.get(receipt.secret_id)
        if receipt.dropped_at is None and (before is None or _order(before) < _order(receipt)):
            newest[receipt.secret_id] = receipt
    ranked = sorted(newest.values(), key=lambda sent: (sent.secret_id == chosen, _order(sent)))
    latest = ranked[-MOST_SECRETS:]
    return {
        "name": name,
        "secrets": [
            {
                "name": receipt.secret_name,
                "config": receipt.config,
                "version": receipt.version,
                "sent_at": iso_time(receipt.issued_at),
                "sent_by": _manager(view, receipt.issued_by),
                "confirmed": receipt.acked_at is not None,
            }
            for receipt in sorted(latest, key=lambda sent: (sent.secret_name, sent.config))
        ],
        "more": len(newest) - len(latest),
    }


def _order(receipt: ReceiptRecord) -> tuple[float, int]:
    return receipt.issued_at, receipt.version


# --- in groups ------------------------------------------------------------------------------------


def _groups(view: View, nodes: list[NodeRecord], chosen: SecretId | None) -> Topology:
    connected: defaultdict[str, list[NodeId]] = defaultdict(list)
    away = []
    for node in nodes:
        status = view.node_statuses.get(node.id)
        if status is not None and status.record.state is NodeState.READY:
            connected[status.record.manager_id].append(NodeId(node.id))
        else:
            away.append(node.name)
    change, wanted, reached = _find_newest_change(view, chosen)
    groups: list[NodeGroup] = [
        {
            "manager": _manager(view, manager_id),
            "nodes": len(ids),
            "wanted": len(wanted.intersection(ids)),
            "reached": len(reached.intersection(ids)),
        }
        for manager_id, ids in sorted(connected.items())
    ]
    failing = _failing_tasks(view)
    named = list(islice(failing, NAMED))
    return {
        "found": len(nodes),
        "nodes": [],
        "groups": groups,
        "away": away[:NAMED],
        "away_found": len(away),
        "change": change,
        "failing": named,
        "failing_found": len(named) + sum(1 for _ in failing),
    }


def _failing_tasks(view: View) -> Iterator[FailingTask]:
    for task, verdict in verdicts.list_troubled(view):
        if error := verdict.failure:
            service = view.services.get(task.service_id)
            node = view.nodes.get(task.node_id)
            if service is not None and node is not None:
                yield {"service": service.record.name, "node": node.record.name, "error": error}


def _find_newest_change(
    view: View, chosen: SecretId | None
) -> tuple[NewestChange | None, set[NodeId], set[NodeId]]:
    """Return the delivery whose progress the cluster diagram shows.

    The result is `(secret version, nodes that need it, nodes that have it)`. By default, the
    version comes from the cluster's latest rotation, and is None if there was no rotation. If the
    user has highlighted a secret (`chosen`), its primary version is used instead.
    """
    if chosen is not None:
        secret = view.secrets[chosen].record
        secret_id, name, version = chosen, secret.name, int(secret.primary.number)
    else:
        rollouts = (stored.record for stored in view.rollouts.values())
        rotations = [rollout for rollout in rollouts if rollout.what is RolloutKind.ROTATE]
        last = max(rotations, key=lambda rollout: (rollout.started_at, rollout.id), default=None)
        if last is None or last.secret_id is None or last.version is None:
            return None, set(), set()
        secret_id, name, version = last.secret_id, last.name, last.version
    wanted = {
        task.record.node_id
        for service in holding_services(view, secret_id)
        for task in view.tasks_of_service(ServiceId(service.id))
    }
    reached = wanted & {
        receipt.node_id
        for receipt in _list_held(view, secret_id)
        if receipt.version == version and receipt.acked_at
    }
    change: NewestChange = {
        "secret": name,
        "version": version,
        "wanted": len(wanted),
        "reached": len(reached),
    }
    return change, wanted, reached
