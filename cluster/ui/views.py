"""The views of the page: managers' answers in, the values of each template out."""

import socket
from collections.abc import Mapping, Sequence
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Final, NamedTuple

from strongroom.cluster.client.connection import path_of
from strongroom.cluster.client.summaries import manager_addresses, with_names
from strongroom.cluster.protocol import answers
from strongroom.cluster.protocol.answers import Answer, number, rows, text, texts
from strongroom.cluster.protocol.errors import NotFound, Unavailable
from strongroom.cluster.ui import deliveries, drawing
from strongroom.cluster.ui.client import PageClient, first_row
from strongroom.cluster.ui.commands import Commands

CONNECT_S: Final = 0.5
KEPT: Final = "picture"
SECRETS: Final = 20
"""Secrets on a page. The manager selects the columns of the matrix."""
_SEARCHED: Final = {
    "prefix": "name",
    "after": "after",
    "node": "node",
    "nodes_after": "nodes_after",
}
"""Parameters of the managers' route, and those of the page's address."""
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
    status = client.get("/v1/status")
    client.remember_managers(manager_addresses(status))
    findings = answers.rows(status, "findings")
    return {
        "unhealthy": [one for one in findings if one.get("level") == "unhealthy"],
        "weak": [one for one in findings if one.get("level") != "unhealthy"],
        "managers": answers.rows(status, "managers"),
        "nodes": status.get("nodes") if isinstance(status.get("nodes"), dict) else {},
        "status": status,
    }


def picture(
    client: PageClient, _commands: Commands, _query: Mapping[str, str]
) -> dict[str, object]:
    """Return the live picture of managers, nodes and services, and the same as text.

    While no manager can answer, it shows the nodes as they were last: they keep their secrets then.
    """
    is_old = False
    try:
        managers, topology = rows(client.get("/v1/managers"), "managers"), _topology(client)
        client.kept[KEPT] = (managers, topology, client.now())
    except Unavailable:
        if KEPT not in client.kept:
            raise
        is_old = True
        managers, topology, _ = client.kept[KEPT]
        managers = list(client.each(_alone, managers))
        topology = _unconnected(topology)
    return {
        "is_old": is_old,
        "seen_at": client.kept[KEPT][2].strftime("%H:%M"),
        "picture": drawing.picture(managers, topology),
        "managers": managers,
        "topology": topology,
        "away": drawing.away,
    }


def _topology(client: PageClient) -> Answer:
    try:
        return client.get("/v1/topology")
    except NotFound:
        raise NotFound(
            "the managers run an older release, which has no picture: use `strongroom node ls`"
        ) from None


def _alone(manager: Answer) -> Answer:
    """Return the state of a manager while none can answer for the cluster.

    A locked manager does not listen, so it looks like one that is down.
    """
    host, _, port = text(manager, "api_address").rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_S).close()
    except (OSError, ValueError):
        return {**manager, "state": "down or locked", "leader": False}
    return {**manager, "state": "waits for others", "leader": False}


def _unconnected(topology: Answer) -> Answer:
    """Return what was known of the nodes, without their connections to managers."""
    if "groups" in topology:
        return topology
    return {**topology, "nodes": [{**one, "manager": None} for one in rows(topology, "nodes")]}


def secrets(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return a page of secrets with a column for each node of a page that had any of them."""
    at = deliveries.moment(query.get("at", ""))
    wanted = [(theirs, query[ours]) for theirs, ours in _SEARCHED.items() if query.get(ours)]
    try:
        matrix = client.get("/v1/deliveries", [("limit", str(SECRETS)), *wanted])
    except NotFound:
        raise NotFound(
            "the managers run an older release, which shows one secret at a time: use `strongroom "
            "secret where NAME`"
        ) from None
    nodes = texts(matrix, "nodes")
    secrets = rows(matrix, "secrets")
    held = [deliveries.by_node(deliveries.known_at(rows(one, "receipts"), at)) for one in secrets]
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
    wanted = [(key, query[key]) for key in ("node", "nodes_after") if query.get(key)]
    where = client.get(path_of("secrets", name, "where"), [("nodes", str(NODES)), *wanted])
    try:
        secret = client.get(path_of("secrets", name))
    except NotFound:
        secret = None  # removed; its receipts are kept for some time
    versions = rows(secret, "versions") if secret is not None else []
    return {
        "name": name,
        "secret": secret,
        "versions": versions[::-1],
        "bars": timeline(versions, client.now()),
        "receipts": deliveries.with_states(rows(where, "receipts")),
        "found": where.get("nodes_found"),
        "next": where.get("nodes_next"),
        "node_part": query.get("node", ""),
        "nodes_after": query.get("nodes_after", ""),
        "left_out": number(where, "left_out", 0),
        "kept_days": deliveries.KEPT_DAYS,
    }


def timeline(versions: Sequence[Answer], now: datetime) -> list[Bar]:
    """Return a bar for each of the newest versions, from its creation to that of the next."""
    shown = versions[-BARS:]
    if not shown:
        return []
    starts = [datetime.fromisoformat(text(version, "created_at")) for version in shown]
    # To the minute, so that a page that updates itself is the same most of the time.
    end = now.replace(second=0, microsecond=0) + timedelta(minutes=1)
    whole_s = max((end - starts[0]).total_seconds(), 1.0)
    edges = [round(WIDTH * (at - starts[0]).total_seconds() / whole_s) for at in (*starts, end)]
    return [
        Bar(number(version, "number"), text(version, "state"), x, max(NARROWEST, after - x))
        for version, (x, after) in zip(shown, pairwise(edges), strict=True)
    ]


def nodes(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return a page of the nodes whose name contains what was searched."""
    wanted = [(key, query[key]) for key in ("name", "after") if query.get(key)]
    listed = client.get_if_permitted("nodes", "/v1/nodes", [("limit", str(ROWS)), *wanted])
    return {
        "name": query.get("name", ""),
        "after": query.get("after", ""),
        "nodes": rows(listed, "nodes") if listed is not None else [],
        "next": listed.get("next") if listed is not None else None,
    }


def node(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return one node, also an evicted one, with a page of its deliveries."""
    name = query["name"]
    exposure = client.get(path_of("nodes", name, "exposure"))
    try:
        record = client.get(path_of("nodes", name))
    except NotFound:
        record = None  # evicted
    receipts = deliveries.with_states(rows(exposure, "receipts"))
    secret = query.get("secret", "")
    found = [row for row in receipts if secret in text(row, "secret")]
    live = _eviction(exposure)
    after = query.get("secrets_after", "")
    shown = [one for one in live if text(one, "secret") > after][:SECRETS]
    first = first_row(query)
    return {
        "name": name,
        "exposure": exposure,
        "node": record,
        "rotated": shown,
        "live": len(live),
        "more_secrets": shown[-1]["secret"] if shown and shown[-1] != live[-1] else None,
        "receipts": found[first : first + ROWS],
        "found": len(found),
        "first": first,
        "next": first + ROWS if first + ROWS < len(found) else None,
        "secret": secret,
    }


def _eviction(exposure: Answer) -> list[Answer]:
    """Return the secrets that `node evict --rotate` would rotate or mark, by name."""
    if "eviction" in exposure:
        return rows(exposure, "eviction")
    live: dict[str, set[int]] = {}  # managers of 0.1.0, which do not say what has a schedule
    for row in rows(exposure, "receipts"):
        if row.get("live") and not row.get("config"):
            live.setdefault(text(row, "secret"), set()).add(number(row, "version"))
    return [
        {"secret": name, "versions": sorted(live[name]), "rotates": None} for name in sorted(live)
    ]


def rollouts(
    client: PageClient, _commands: Commands, query: Mapping[str, str]
) -> dict[str, object]:
    """Return a page of the rollouts whose secret or service was searched, the newest first."""
    name = query.get("name", "")
    listed = rows(client.get("/v1/rollouts"), "rollouts")
    found = [one for one in listed if name in text(one, "name")]
    first = first_row(query)
    return {
        "name": name,
        "rollouts": found[first : first + ROWS],
        "found": len(found),
        "first": first,
    }


def rollout(client: PageClient, _commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return one rollout with a page of its tasks, those that failed or wait first."""
    shown = client.get(path_of("rollouts", query["id"]))
    targets = sorted(rows(shown, "targets"), key=lambda one: not one.get("error"))
    first = first_row(query)
    return {
        "rollout": shown,
        "targets": targets[first : first + ROWS],
        "found": len(targets),
        "first": first,
    }


def cluster(
    client: PageClient, _commands: Commands, _query: Mapping[str, str]
) -> dict[str, object]:
    """Return the managers, their engine, and the keys that open the store and its backups."""
    status = client.get("/v1/status")
    return {
        "status": status,
        "managers": rows(status, "managers"),
        "recovery_keys": _recovery_keys(client),
    }


def _recovery_keys(client: PageClient) -> list[Answer] | None:
    """Return the recovery keys; None if the role may not see them, or the managers have none."""
    try:
        answer = client.get_if_permitted("recovery keys", "/v1/recovery-keys")
    except NotFound:
        return None  # managers of 0.1.0
    return None if answer is None else rows(answer, "recovery_keys")


def audit(client: PageClient, commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return a page of the audit's entries that match, the newest first.

    It does not update itself: each reading of the audit is an entry in it.
    """
    wanted = [(name, query[name]) for name in FILTERS if query.get(name)]
    if query.get("refused"):
        wanted.append(("refused", "true"))
    entries: list[Answer] = []
    cursor: object = query.get("cursor")
    for _ in range(READINGS):
        behind = [("cursor", str(cursor))] if cursor else []
        limit = ("limit", str(ROWS))
        answer = client.get_if_permitted(
            "the audit", "/v1/audit", [("order", "newest"), limit, *wanted, *behind]
        )
        if answer is None:
            cursor = None
            break
        entries += map(with_names, rows(answer, "entries"))
        cursor = answer.get("next")
        if entries or cursor is None:
            break
    flags = [word for name, value in wanted for word in _flag(name, value)]
    return {
        "query": {name: query.get(name, "") for name in (*FILTERS, "refused")},
        "entries": entries,
        "next": cursor,
        "line": commands.command("audit", "query", *flags),
    }


def _flag(name: str, value: str) -> tuple[str, ...]:
    return ("--refused",) if name == "refused" else (f"--{name.replace('_', '-')}", value)
