"""The views of the page: managers' responses in, the values of each template out."""

from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Final, NamedTuple

from strongroom.cluster.client.summaries import list_api_addresses, with_delivery_names
from strongroom.cluster.protocol.api import exposure as exposure_api
from strongroom.cluster.protocol.api.audit import AuditLogEntry, read_audit
from strongroom.cluster.protocol.api.nodes import inspect_node, list_nodes
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyState, list_recovery_keys
from strongroom.cluster.protocol.api.rollouts import inspect_rollout, list_rollouts
from strongroom.cluster.protocol.api.secrets import Version, inspect_secret
from strongroom.cluster.protocol.api.status import read_status
from strongroom.cluster.protocol.errors import InvalidRequest, NotFound
from strongroom.cluster.ui import deliveries
from strongroom.cluster.ui.client import PageClient, first_row
from strongroom.cluster.ui.commands import Commands

SECRETS: Final = 20
"""Secrets on a page. The manager selects the columns of the matrix."""
BARS: Final = 12
"""Versions on the time line, the newest ones; the table below it has all."""
NODES: Final = 25
"""Nodes on a page, each with all its receipts of the secret."""
WIDTH: Final = 1000
NARROWEST: Final = 4
ROWS: Final = 50
FILTERS: Final = ("request_id", "caller", "action", "resource")
READINGS: Final = 5
"""Requests of one page; a rare entry can take more, and the page then offers to search on."""


def attention(
    client: PageClient, _commands: Commands, _query: Mapping[str, str]
) -> dict[str, object]:
    """Return the findings, those that are unhealthy first, and the cluster's numbers."""
    status = client.send(read_status())
    client.remember_managers(list_api_addresses(status))
    findings = status["findings"]
    return {
        "unhealthy": [one for one in findings if one.get("level") == "unhealthy"],
        "weak": [one for one in findings if one.get("level") != "unhealthy"],
        "managers": status["managers"],
        "nodes": status.get("nodes") or {},
        "status": status,
    }


def secrets(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return a page of secrets with a column for each node of a page that had any of them."""
    at = deliveries.moment(query.get("at", ""))
    request = exposure_api.list_deliveries(
        limit=SECRETS,
        prefix=query.get("name", ""),
        after=query.get("after", ""),
        node=query.get("node", ""),
        nodes_after=query.get("nodes_after", ""),
    )
    try:
        matrix = client.send(request)
    except NotFound:
        raise NotFound(
            "the managers run an older release, which shows one secret at a time: use `strongroom "
            "secret where NAME`"
        ) from None
    nodes = matrix["nodes"]
    secrets = matrix["secrets"]
    held = [deliveries.by_node(deliveries.known_at(one["receipts"], at)) for one in secrets]
    return {
        "query": {key: query.get(key, "") for key in ("name", "node", "at", "after")},
        "nodes": nodes,
        "all_nodes": matrix.get("nodes_found"),
        "more_nodes": matrix.get("nodes_next"),
        "secrets": [
            (secret, [one.get(name, []) for name in nodes])
            for secret, one in zip(secrets, held, strict=True)
        ],
        "next": matrix.get("next"),
        "kept_days": deliveries.KEPT_DAYS,
    }


class Bar(NamedTuple):
    """The time in which a version was the primary one."""

    version: int
    state: str
    x: int
    width: int


def secret(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return a secret's metadata with a page of its deliveries; of a removed one the deliveries."""
    name = query["name"]
    node_part, nodes_after = query.get("node", ""), query.get("nodes_after", "")
    where = client.send(
        exposure_api.locate_secret(name, nodes=NODES, node=node_part, nodes_after=nodes_after)
    )
    try:
        secret = client.send(inspect_secret(name))
    except NotFound:
        secret = None  # removed; its receipts are kept for some time
    versions = secret["versions"] if secret is not None else []
    return {
        "name": name,
        "secret": secret,
        "versions": versions[::-1],
        "bars": timeline(versions, client.now()),
        "receipts": deliveries.with_states(where["receipts"]),
        "found": where.get("nodes_found"),
        "next": where.get("nodes_next"),
        "node_part": node_part,
        "nodes_after": nodes_after,
        "left_out": where.get("left_out", 0),
        "kept_days": deliveries.KEPT_DAYS,
    }


def timeline(versions: Sequence[Version], now: datetime) -> list[Bar]:
    """Return a bar for each of the newest versions, from its creation to that of the next."""
    visible = versions[-BARS:]
    if not visible:
        return []
    starts = [datetime.fromisoformat(version["created_at"]) for version in visible]
    # To the minute, so that a page that updates itself is the same most of the time.
    end = now.replace(second=0, microsecond=0) + timedelta(minutes=1)
    whole_s = max((end - starts[0]).total_seconds(), 1.0)
    edges = [round(WIDTH * (at - starts[0]).total_seconds() / whole_s) for at in (*starts, end)]
    return [
        Bar(version["number"], version["state"], x, max(NARROWEST, after - x))
        for version, (x, after) in zip(visible, pairwise(edges), strict=True)
    ]


def nodes(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return a page of the nodes whose name contains what was searched."""
    name, after = query.get("name", ""), query.get("after", "")
    listed = client.send_if_permitted("nodes", list_nodes(limit=ROWS, name=name, after=after))
    return {
        "name": name,
        "after": after,
        "nodes": listed["nodes"] if listed is not None else [],
        "next": listed.get("next") if listed is not None else None,
    }


def node(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return one node, also an evicted one, with a page of its deliveries."""
    name = query["name"]
    exposure = client.send(exposure_api.show_node_exposure(name))
    try:
        record = client.send(inspect_node(name))
    except NotFound:
        record = None  # evicted
    receipts = deliveries.with_states(exposure["receipts"])
    secret = query.get("secret", "")
    found = [row for row in receipts if secret in row["secret"]]
    live = _eviction(exposure)
    after = query.get("secrets_after", "")
    visible = [one for one in live if one.secret > after][:SECRETS]
    first = first_row(query)
    return {
        "name": name,
        "exposure": exposure,
        "node": record,
        "rotated": visible,
        "live": len(live),
        "more_secrets": visible[-1].secret if visible and visible[-1] != live[-1] else None,
        "receipts": found[first : first + ROWS],
        "found": len(found),
        "first": first,
        "next": first + ROWS if first + ROWS < len(found) else None,
        "secret": secret,
    }


class _EvictionRow(NamedTuple):
    secret: str
    versions: Sequence[int]
    rotates: bool | None
    """None: the managers do not say."""


def _eviction(exposure: exposure_api.NodeExposure) -> Sequence[_EvictionRow]:
    """Return the secrets that `node evict --rotate` would rotate or mark, by name."""
    if (previews := exposure.get("eviction")) is not None:
        return [_EvictionRow(one["secret"], one["versions"], one["rotates"]) for one in previews]
    live: dict[str, set[int]] = {}  # managers of 0.1.0, which do not say what has a schedule
    for row in exposure["receipts"]:
        if row.get("live") and not row.get("config"):
            live.setdefault(row["secret"], set()).add(row["version"])
    return [_EvictionRow(name, sorted(live[name]), None) for name in sorted(live)]


def rollouts(
    client: PageClient, _commands: Commands, query: Mapping[str, str]
) -> dict[str, object]:
    """Return a page of the rollouts whose secret or service was searched, the newest first."""
    name = query.get("name", "")
    listed = client.send(list_rollouts())["rollouts"]
    found = [one for one in listed if name in one["name"]]
    first = first_row(query)
    return {
        "name": name,
        "rollouts": found[first : first + ROWS],
        "found": len(found),
        "first": first,
    }


def rollout(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return one rollout with a page of its tasks, those that failed or wait first."""
    progress = client.send(inspect_rollout(query["id"]))
    targets = sorted(progress["targets"], key=lambda one: not one.get("error"))
    first = first_row(query)
    return {
        "rollout": progress,
        "targets": targets[first : first + ROWS],
        "found": len(targets),
        "first": first,
    }


def cluster(
    client: PageClient, _commands: Commands, _query: Mapping[str, str]
) -> dict[str, object]:
    """Return the managers, their engine, and the keys that open the store and its backups."""
    status = client.send(read_status())
    return {
        "status": status,
        "managers": status["managers"],
        "recovery_keys": _recovery_keys(client),
    }


def _recovery_keys(client: PageClient) -> list[RecoveryKeyState] | None:
    """Return the recovery keys; None if the role may not see them, or the managers have none."""
    try:
        response = client.send_if_permitted("recovery keys", list_recovery_keys())
    except NotFound:
        return None  # managers of 0.1.0
    return None if response is None else response["recovery_keys"]


def audit(client: PageClient, commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return a page of the audit's entries that match, the newest first.

    It does not update itself: each reading of the audit is an entry in it.
    """
    wanted = [(name, query[name]) for name in FILTERS if query.get(name)]
    if query.get("refused"):
        wanted.append(("refused", "true"))
    entries: list[AuditLogEntry] = []
    cursor = _parse_cursor(query.get("cursor", ""))
    for _ in range(READINGS):
        request = read_audit(
            order="newest",
            limit=ROWS,
            request_id=query.get("request_id", ""),
            caller=query.get("caller", ""),
            action=query.get("action", ""),
            resource=query.get("resource", ""),
            refused=bool(query.get("refused")),
            cursor=cursor,
        )
        response = client.send_if_permitted("the audit", request)
        if response is None:
            cursor = None
            break
        entries += map(with_delivery_names, response["entries"])
        cursor = response.get("next")
        if entries or cursor is None:
            break
    flags = [word for name, value in wanted for word in _flag(name, value)]
    return {
        "query": {name: query.get(name, "") for name in (*FILTERS, "refused")},
        "entries": entries,
        "next": cursor,
        "line": commands.command("audit", "query", *flags),
    }


def _parse_cursor(text: str) -> int | None:
    try:
        return int(text) if text else None
    except ValueError:
        raise InvalidRequest("the cursor in the address is no number; start again") from None


def _flag(name: str, value: str) -> tuple[str, ...]:
    return ("--refused",) if name == "refused" else (f"--{name.replace('_', '-')}", value)
