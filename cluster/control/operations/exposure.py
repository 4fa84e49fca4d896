"""Shows which nodes have or had a secret, which secrets a node has or had, and the cluster as a
picture.

The picture names the manager that each node is connected to, and the newest version of each secret
that was sent to it. A small cluster is described node by node, a large one by groups of nodes, so
that a response has the same size for ten nodes and for thousands. Read-only, from receipts alone;
no response has a field that could hold a secret value.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from strongroom.cluster.control.operations.exposed_values import ExposedValues, Versions
from strongroom.cluster.control.operations.nodes import scheduled_primary
from strongroom.cluster.control.operations.secrets import SECRETS
from strongroom.cluster.control.pages import Paging, page_of
from strongroom.cluster.control.policy import Action, Principal, Resource, in_reach, scopes_of
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.control.rules.eviction_damage import (
    intact_held_versions,
    with_damaged_secrets,
)
from strongroom.cluster.control.rules.eviction_report import eviction_outcomes
from strongroom.cluster.control.rules.receipts import (
    EVICTED,
    REMOVED,
    find_node,
    find_secret,
    is_live,
    is_source_damaged,
    must_rotate,
    namesakes,
    node_state,
    receipts_response,
    version_state,
)
from strongroom.cluster.protocol.api import exposure as api
from strongroom.cluster.protocol.api.topology import (
    NodeGroup,
    PlacedService,
    Topology,
    TopologyNode,
)
from strongroom.cluster.protocol.ids import NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.protocol.labels import carries
from strongroom.cluster.store.records import (
    Kind,
    NodeRecord,
    NodeState,
    ReceiptRecord,
    RolloutKind,
    RolloutRecord,
    SecretRecord,
)
from strongroom.cluster.store.view import View
from strongroom.cluster.system import iso_time

DETAILED: Final = 12
"""The most nodes that are described one by one."""
SERVICES: Final = 4
"""Services of each node, by name; the others are counted."""
MOST_SECRETS: Final = 4
"""Secrets and configs of each service, those sent last; the others are counted."""
EVICTED_S: Final = 600.0
"""How long an evicted node is described as one."""
AWAY: Final = 12
"""Names of nodes without a connection in a large cluster."""
ROWS: Final = 10_000
"""Most rows of a response, the newest versions first; the counts are of all."""

NODES: Final = 12
"""Nodes on a page of the matrix."""
_GONE: Final = frozenset({EVICTED, REMOVED})


def topology(view: View, now_s: float) -> Topology:
    """Return the nodes one by one, or in groups by the manager that they are connected to."""
    nodes = sorted(
        (
            stored.record
            for stored in view.nodes.values()
            if stored.record.revoked_at is None or now_s - stored.record.revoked_at < EVICTED_S
        ),
        key=lambda node: (node.name, node.id),
    )
    if len(nodes) <= DETAILED:
        return {"found": len(nodes), "nodes": [_node(view, node) for node in nodes]}
    present = [node for node in nodes if node.revoked_at is None]
    connected: defaultdict[str, list[NodeId]] = defaultdict(list)
    away = []
    for node in present:
        status = view.node_statuses.get(node.id)
        if status is not None and status.record.state is NodeState.READY:
            connected[status.record.manager_id].append(NodeId(node.id))
        else:
            away.append(node.name)
    change = _newest_change(view)
    wanted, reached = _spread(view, change)
    groups: list[NodeGroup] = [
        {
            "manager": _manager(view, manager_id),
            "nodes": len(ids),
            "wanted": len(wanted.intersection(ids)),
            "reached": len(reached.intersection(ids)),
        }
        for manager_id, ids in sorted(connected.items())
    ]
    return {
        "found": len(present),
        "nodes": [],
        "groups": groups,
        "away": [*away[:AWAY]],
        "away_found": len(away),
        "change": None
        if change is None
        else {
            "secret": change.name,
            "version": change.version,
            "wanted": len(wanted),
            "reached": len(reached),
        },
    }


def _node(view: View, node: NodeRecord) -> TopologyNode:
    node_id = NodeId(node.id)
    state = node_state(view, node_id)
    status = view.node_statuses.get(node_id)
    services = _services(view, node_id, evicted=state == EVICTED)
    since = node.revoked_at if state == EVICTED else status.record.since if status else None
    connected = status is not None and state == NodeState.READY
    return {
        "name": node.name,
        "state": state,
        "since": iso_time(since),
        "manager": _manager(view, status.record.manager_id) if status and connected else None,
        "services": [
            _service(view, node_id, service_id, name) for name, service_id in services[:SERVICES]
        ],
        "more": max(0, len(services) - SERVICES),
    }


def _services(view: View, node_id: NodeId, *, evicted: bool) -> list[tuple[str, ServiceId]]:
    """Return the services of a node; of an evicted one those whose secrets it may still have."""
    if evicted:
        held = (one.record for one in view.receipts_of_node(node_id))
        return sorted({(one.service_name, one.service_id) for one in held if not one.dropped_at})
    found = (view.services.get(one.record.service_id) for one in view.tasks_of_node(node_id))
    return sorted((one.record.name, ServiceId(one.record.id)) for one in found if one is not None)


def _service(view: View, node_id: NodeId, service_id: ServiceId, name: str) -> PlacedService:
    newest: dict[SecretId, ReceiptRecord] = {}
    for stored in view.receipts_of_task(service_id, node_id):
        receipt = stored.record
        before = newest.get(receipt.secret_id)
        if receipt.dropped_at is None and (before is None or _order(before) < _order(receipt)):
            newest[receipt.secret_id] = receipt
    latest = sorted(newest.values(), key=_order, reverse=True)[:MOST_SECRETS]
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
            for receipt in sorted(latest, key=lambda one: (one.secret_name, one.config))
        ],
        "more": len(newest) - len(latest),
    }


def _order(receipt: ReceiptRecord) -> tuple[float, int]:
    return receipt.issued_at, receipt.version


def _manager(view: View, manager_id: str) -> str | None:
    stored = view.managers.get(manager_id)
    return stored.record.name if stored is not None else None


def _newest_change(view: View) -> RolloutRecord | None:
    """Return the rollout of the secret version that was added last."""
    rollouts = (one.record for one in view.rollouts.values())
    rotations = [one for one in rollouts if one.what is RolloutKind.ROTATE]
    return max(rotations, key=lambda one: (one.started_at, one.id), default=None)


def _spread(view: View, change: RolloutRecord | None) -> tuple[set[NodeId], set[NodeId]]:
    """Return the nodes that a new version is for, and those that confirmed it."""
    if change is None or change.secret_id is None:
        return set(), set()
    wanted = {
        task.record.node_id
        for service in view.services_referring_to(change.secret_id)
        for task in view.tasks_of_service(ServiceId(service.record.id))
    }
    reached = {
        one.record.node_id
        for one in view.receipts_of_secret(change.secret_id)
        if one.record.version == change.version
        and one.record.acked_at
        and not one.record.dropped_at
    }
    return wanted, reached & wanted


@dataclass(frozen=True, slots=True)
class NodePage:
    """The requested part of the nodes that had something."""

    limit: int
    after: str = ""
    """The last node of the page before."""
    part: str = ""
    """A part of the nodes' names."""

    def of(self, receipts: Iterable[ReceiptRecord]) -> tuple[frozenset[str], api.NodePaging]:
        """Return the names on the page, and for the response their number and the next `after`."""
        found = sorted({one.node_name for one in receipts if self.part in one.node_name})
        names = [name for name in found if name > self.after][: self.limit]
        more = names[-1] if names and names[-1] != found[-1] else None
        return frozenset(names), {"nodes_found": len(found), "nodes_next": more}


class Exposure:
    """Operators' queries on deliveries."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    def where(
        self,
        principal: Principal,
        name: str,
        version: int | None = None,
        page: NodePage | None = None,
    ) -> api.SecretExposure:
        """Return where a secret's versions are or were: each receipt, and counts by version.

        `name`: a name, also of a removed secret, or an id. `page`: only the receipts of these
        nodes. Raises SecretNotFound.
        """
        view = self._requests.store.view
        self._requests.check(principal, Action.SECRET_WHERE, SECRETS.resource(view, name))
        secret_id = find_secret(view, name)
        stored = view.secrets.get(secret_id)
        secret = stored.record if stored is not None else None
        receipts = [
            one.record
            for one in view.receipts_of_secret(secret_id)
            if version is None or one.record.version == version
        ]
        counted = _counted(secret, receipts)
        found_name = secret.name if secret is not None else receipts_name(receipts, name)
        paged: api.NodePaging = {}
        if page is not None:
            names, paged = page.of(receipts)
            receipts = [one for one in receipts if one.node_name in names]
        return {
            "id": secret_id,
            "name": found_name,
            "removed": secret is None,
            "must_rotate": must_rotate(secret) if secret is not None else "",
            "versions": counted,
            "receipts": receipts_response(view, _newest(receipts), principal),
            "left_out": max(0, len(receipts) - ROWS),
            **paged,
        }

    def matrix(
        self,
        principal: Principal,
        paging: Paging,
        *,
        prefix: str = "",
        contains: str = "",
        labels: Sequence[str] = (),
        node: str = "",
        nodes_after: str = "",
    ) -> api.DeliveryMatrix:
        """Return a page of secrets, with their receipts for a page of the nodes that had any of
        them.

        `prefix` and `contains`: of the secrets' names; `labels`: filters `KEY` or `KEY=VALUE`;
        `node`: a part of the nodes' names; `nodes_after`: the last node of the page before.
        Raises InvalidRequest for an invalid page.
        """
        self._requests.check(principal, Action.SECRET_LIST, Resource(Kind.SECRET.value))
        view = self._requests.store.view
        part = contains.lower()
        page = page_of(
            view.secrets,
            paging,
            prefix,
            lambda secret: (
                part in secret.name.lower()
                and carries(secret.labels, labels)
                and in_reach(principal, secret.labels)
            ),
            lambda stored: _without_receipts(stored.record),
            scopes_of(principal),
        )
        receipts = {
            secret["id"]: [
                one.record
                for one in view.receipts_of_secret(SecretId(secret["id"]))
                if node in one.record.node_name
            ]
            for secret in page.entries
        }
        found = sorted({one.node_name for of_one in receipts.values() for one in of_one})
        names = [name for name in found if name > nodes_after][:NODES]
        columns = frozenset(names)
        return {
            "secrets": [
                {
                    **secret,
                    "receipts": receipts_response(
                        view,
                        _newest([r for r in receipts[secret["id"]] if r.node_name in columns]),
                        principal,
                    ),
                }
                for secret in page.entries
            ],
            "next": page.next,
            "nodes": list(names),
            "searched": True,
            "nodes_found": len(found),
            "nodes_next": names[-1] if names and names[-1] != found[-1] else None,
        }

    def topology(self, principal: Principal) -> Topology:
        """Return the nodes with what was last sent to them, or groups of nodes."""
        self._requests.check(principal, Action.NODE_EXPOSURE, Resource(Kind.NODE.value))
        return topology(self._requests.store.view, self._requests.clock.now_s())

    def of_node(self, principal: Principal, name: str) -> api.NodeExposure:
        """Return every version that a node may have received, and which of them are live.

        `name`: a name, also of an evicted node, or an id. For an evicted node, `secrets` has the
        present outcome of each secret, as in the report of the eviction. Raises NodeNotFound.
        """
        resource = Resource(Kind.NODE.value, name[:64])
        self._requests.check(principal, Action.NODE_EXPOSURE, resource)
        view = self._requests.store.view
        node_id = find_node(view, name)
        exposed, issued = ExposedValues(self._requests.store), intact_held_versions(view, node_id)
        held = exposed.with_equal_values(issued)
        is_gone = node_state(view, node_id) in _GONE
        outcomes = eviction_outcomes(view, held if is_gone else {}, self._requests.clock.now_s())
        return {
            **node_exposure(view, node_id, exposed.reused(issued) if held != issued else ()),
            "eviction": _eviction(view, held),
            "secrets": with_damaged_secrets(view, node_id, outcomes) if is_gone else [],
        }


def _without_receipts(secret: SecretRecord) -> api.SecretDeliveries:
    return {
        "id": secret.id,
        "name": secret.name,
        "must_rotate": must_rotate(secret),
        "receipts": [],
    }


def node_exposure(
    view: View, node_id: NodeId, reused: Collection[tuple[SecretId, VersionNumber]]
) -> api.NodeExposure:
    """Return every version that a node may have received.

    `reused`: those that count as live because their value is in use as another version.
    """
    receipts = [one.record for one in view.receipts_of_node(node_id)]
    stored = view.nodes.get(node_id)
    if stored is not None:
        name, evicted_at = stored.record.name, stored.record.revoked_at
    else:
        name, evicted_at = next((one.node_name for one in receipts), node_id), None
    versions = {(receipt.secret_id, receipt.version) for receipt in receipts}
    return {
        "id": node_id,
        "name": name,
        "state": node_state(view, node_id),
        "evicted_at": iso_time(evicted_at),
        "versions": len(versions),
        "live": sum(
            _live(view, one) or (one.secret_id, one.version) in reused
            for one in _one_each(receipts)
        ),
        "held": sum(receipt.dropped_at is None for receipt in receipts),
        "same_name": namesakes(view, node_id, name),
        "receipts": [
            {**row, "live": True} if (row["secret_id"], row["version"]) in reused else row
            for row in receipts_response(view, receipts)
        ],
    }


def _eviction(view: View, held: Versions) -> list[api.EvictionPreview]:
    """Return the secrets that `node evict --rotate` would rotate or mark, with the versions in use
    that the node may have."""
    rows: list[api.EvictionPreview] = [
        {
            "secret": stored.record.name,
            "versions": sorted(numbers),
            "rotates": scheduled_primary(view, secret_id, numbers) is not None,
        }
        for secret_id, had in held.items()
        if (stored := view.secrets.get(secret_id)) is not None
        if (numbers := [number for number in had if is_live(stored.record, number)])
    ]
    return sorted(rows, key=lambda row: row["secret"])


def receipts_name(receipts: Iterable[ReceiptRecord], otherwise: str) -> str:
    """Return the name in the receipts of a removed secret, or `otherwise` without receipts."""
    return next((receipt.secret_name for receipt in receipts), otherwise)


def _newest(receipts: list[ReceiptRecord]) -> list[ReceiptRecord]:
    if len(receipts) <= ROWS:
        return receipts
    return sorted(receipts, key=lambda receipt: (-receipt.version, receipt.id))[:ROWS]


def _one_each(receipts: Iterable[ReceiptRecord]) -> Iterable[ReceiptRecord]:
    """Return one receipt for each version; each service has its own."""
    return {(receipt.secret_id, receipt.version): receipt for receipt in receipts}.values()


def _live(view: View, receipt: ReceiptRecord) -> bool:
    if is_source_damaged(view, receipt):
        return True
    stored = view.source(receipt.secret_id)
    return is_live(stored.record if stored is not None else None, receipt.version)


def _counted(
    secret: SecretRecord | None, receipts: Iterable[ReceiptRecord]
) -> list[api.VersionCount]:
    """Return a row for each version with receipts, the newest first."""
    issued: Counter[VersionNumber] = Counter()
    acked: Counter[VersionNumber] = Counter()
    held: Counter[VersionNumber] = Counter()
    for receipt in receipts:
        issued[receipt.version] += 1
        acked[receipt.version] += receipt.acked_at is not None
        held[receipt.version] += receipt.dropped_at is None
    return [
        {
            "version": number,
            "state": version_state(secret, number),
            "live": is_live(secret, number),
            "issued": issued[number],
            "acknowledged": acked[number],
            "held": held[number],
        }
        for number in sorted(issued, reverse=True)
    ]
