"""Filters and sorts secrets, configs, services or nodes for the lists in the web UI.

A search scans all records that the operator may see, and blocks the event loop while it does so.
The test for each record is therefore cheap, and full response objects are built only for the
requested page. Objects that are hidden from the operator are neither returned nor counted.
"""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from heapq import nlargest, nsmallest
from typing import Final, assert_never

from strongroom.cluster.control import policy
from strongroom.cluster.control.operations.configs import CONFIGS
from strongroom.cluster.control.operations.nodes import node_response
from strongroom.cluster.control.requests import Requests
from strongroom.cluster.control.rules import responses
from strongroom.cluster.control.rules.causes import is_hung
from strongroom.cluster.control.rules.delivery.receipts import must_rotate
from strongroom.cluster.control.rules.placement.shortages import short_of_tasks
from strongroom.cluster.control.rules.rotations import reports
from strongroom.cluster.control.rules.rotations.retention import expiring
from strongroom.cluster.control.rules.services import verdicts
from strongroom.cluster.protocol.api import search as api
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import ServiceId
from strongroom.cluster.store.records.deliveries import RolloutState
from strongroom.cluster.store.records.members import NodeRecord, NodeState
from strongroom.cluster.store.records.secrets import ConfigRecord, SecretRecord
from strongroom.cluster.store.records.services import ServiceRecord
from strongroom.cluster.store.view import Table, View

_ACTIONS: Final[Mapping[api.SearchKind, policy.Action]] = {
    "secret": policy.Action.SECRET_LIST,
    "config": policy.Action.CONFIG_LIST,
    "service": policy.Action.SERVICE_LIST,
    "node": policy.Action.NODE_LIST,
}


@dataclass(frozen=True, slots=True)
class Query:
    """The filters, sort order and paging of a `/v1/search` request."""

    contains: str = ""
    labels: Sequence[str] = ()
    only_attention: bool = False
    sort: api.SearchOrder = "name"
    is_reversed: bool = False
    skip: int = 0
    limit: int = api.MAX_RESULTS


@dataclass(frozen=True, slots=True)
class _Searched[R: (SecretRecord, ConfigRecord, ServiceRecord, NodeRecord)]:
    """The input of a search: all records of one type that the operator may see."""

    records: Sequence[R]
    labels_of: Callable[[R], Mapping[str, str]]
    troubled: Mapping[str, str]
    """Maps the id of each record that needs attention to the reason, such as "rotation fails"."""
    times: Mapping[api.SearchOrder, Callable[[R], float]]

    def select(self, query: Query) -> tuple[Sequence[R], api.SearchResult]:
        """Apply `query` to the records, and return `(one page of records, summary)`.

        The summary gives the total number of matches. It also lists the problems to show on this
        page, such as "rotation fails".
        """
        found, troubled = self.records, self.troubled
        if part := query.contains.lower():
            found = [record for record in found if part in record.name.lower()]
        if query.only_attention:
            found = [record for record in found if record.id in troubled]
        for key, equals, value in (text.partition("=") for text in query.labels):
            labelled = zip(found, map(self.labels_of, found), strict=True)
            if equals:
                found = [record for record, labels in labelled if labels.get(key) == value]
            else:
                found = [record for record, labels in labelled if key in labels]
        page = self._page(found, query)
        reasons = {record.name: troubled[record.id] for record in page if record.id in troubled}
        return page, {"found": len(found), "attention": reasons}

    def _page(self, found: Sequence[R], query: Query) -> Sequence[R]:
        """Sort `found` as `query` requests, breaking ties by name, and return one page."""
        start, end = query.skip, min(query.skip + query.limit, len(found))
        key = self._sort_key(query)
        is_reversed = query.is_reversed and query.sort == "name"
        first, last = (nlargest, nsmallest) if is_reversed else (nsmallest, nlargest)
        # Sorting only up to the nearer end of the list is several times faster than sorting all.
        if start <= len(found) - end:
            return first(end, found, key=key)[start:]
        return last(len(found) - start, found, key=key)[::-1][: query.limit]

    def _sort_key(self, query: Query) -> Callable[[R], tuple[float, str]]:
        sign, troubled = -1 if query.is_reversed else 1, self.troubled
        if query.sort == "name":
            return lambda record: (0, record.name)
        if query.sort == "state":
            return lambda record: (-sign if record.id in troubled else 0, record.name)
        if query.sort not in self.times:
            raise InvalidRequest(f"only secrets are sorted by `{query.sort}`; choose another order")
        time_of = self.times[query.sort]
        return lambda record: (sign * time_of(record), record.name)


class Search:
    """Searches secrets, configs, services and nodes on behalf of an operator."""

    def __init__(self, requests: Requests) -> None:
        self._requests = requests

    def find(
        self, principal: policy.Principal, kind: api.SearchKind, query: Query
    ) -> api.SearchResult:
        """Return one page of the objects of type `kind` that match `query`.

        Raises InvalidRequest if that type does not support the requested sort order.
        """
        self._requests.check(principal, _ACTIONS[kind], policy.Resource(kind))
        view = self._requests.store.view
        match kind:
            case "secret":
                now_s = self._requests.clock.now_s()
                secrets, result = _secrets(view, principal, now_s).select(query)
                result["secrets"] = [responses.describe_secret(view, principal, s) for s in secrets]
            case "config":
                configs, result = _configs(view, principal).select(query)
                stored = (view.configs[config.id] for config in configs)
                result["configs"] = [CONFIGS.metadata(view, principal, config) for config in stored]
            case "service":
                services, result = _services(view, principal).select(query)
                result["services"] = [
                    responses.describe_service(view, service) for service in services
                ]
            case "node":
                nodes, result = _nodes(view, principal).select(query)
                result["nodes"] = [node_response(view, node) for node in nodes]
            case _:
                assert_never(kind)
        return result


def _visible[R: (SecretRecord, ConfigRecord, ServiceRecord, NodeRecord)](
    table: Table[R], principal: policy.Principal, labels_of: Callable[[R], Mapping[str, str]]
) -> list[R]:
    if policy.sees_all(principal):
        # In the order of memory, which is read several times faster than that of the names.
        return [stored.record for stored in table.values()]
    records = (stored.record for stored in table.by_name(scopes=policy.scopes_of(principal)))
    return [record for record in records if policy.in_reach(principal, labels_of(record))]


def _labels(record: SecretRecord | ConfigRecord | NodeRecord) -> Mapping[str, str]:
    return record.labels


def _service_labels(service: ServiceRecord) -> Mapping[str, str]:
    return service.spec.labels


def _secrets(view: View, principal: policy.Principal, now_s: float) -> _Searched[SecretRecord]:
    with_deadlines = (stored.record for stored in view.secrets_with_deadlines())
    rotating = (stored.record for stored in (*view.secrets_scheduled(), *view.secrets_owing()))
    pending = (secret for secret in rotating if reports.has_findings(view, secret, now_s))
    exposed = (stored.record for stored in view.secrets_exposed() if must_rotate(stored.record))
    rollouts = (stored.record for stored in view.rollouts.intact())
    paused = (rollout.secret_id for rollout in rollouts if rollout.state is RolloutState.PAUSED)
    troubled = {  # the worst last
        **{expiry.secret.id: "a version expires" for expiry in expiring(with_deadlines, now_s)},
        **{secret.id: "rotation unfinished" for secret in pending},
        **{str(secret_id): "rollout paused" for secret_id in paused if secret_id},
        **dict.fromkeys(responses.secrets_failing_rotation(view), "rotation fails"),
        **{secret.id: "must be rotated" for secret in exposed},
    }
    # Only these secrets can expire, and finding the primary version of all would take long.
    expiries = {
        stored.record.id: stored.record.primary.expires_at or math.inf
        for stored in view.secrets_with_deadlines()
    }
    return _Searched(
        _visible(view.secrets, principal, _labels),
        _labels,
        troubled,
        {
            "changed": lambda secret: secret.updated_at,
            "expires": lambda secret: expiries.get(secret.id, math.inf),
        },
    )


def _configs(view: View, principal: policy.Principal) -> _Searched[ConfigRecord]:
    configs = _visible(view.configs, principal, _labels)
    return _Searched(configs, _labels, {}, {"changed": lambda config: config.updated_at})


def _services(view: View, principal: policy.Principal) -> _Searched[ServiceRecord]:
    services = _visible(view.services, principal, _service_labels)
    troubled = {
        service.id: _shortage(view, service)
        for service in services
        if short_of_tasks(view, service)
    }
    for task, verdict in verdicts.list_troubled(view):
        label = "failing" if verdict.failure else verdict.state.replace("_", " ")
        troubled.setdefault(task.service_id, label)
    return _Searched(
        services, _service_labels, troubled, {"changed": lambda service: service.updated_at}
    )


def _shortage(view: View, service: ServiceRecord) -> str:
    tasks = view.tasks_of_service(ServiceId(service.id))
    if len(tasks) < (service.spec.replicas or 1):
        return "lacks nodes"
    hangs = any(is_hung(view, task.record.node_id) for task in tasks)
    return "node unresponsive" if hangs else "node down"


def _nodes(view: View, principal: policy.Principal) -> _Searched[NodeRecord]:
    nodes = [node for node in _visible(view.nodes, principal, _labels) if node.revoked_at is None]
    statuses = {stored.record.id: stored.record for stored in view.node_statuses.values()}
    fine = {
        status.id
        for status in statuses.values()
        if status.shown_state == NodeState.READY and not status.rival
    }

    def changed_at(node: NodeRecord) -> float:
        return statuses[node.id].since if node.id in statuses else node.created_at

    troubled = {node.id: "not ready" for node in nodes if node.waits or node.id not in fine}
    return _Searched(nodes, _labels, troubled, {"changed": changed_at})
