"""The start page with its findings, and the page of managers and keys."""

from collections.abc import Mapping
from typing import Final, NamedTuple
from urllib.parse import quote

from strongroom.cluster.client.summaries import list_api_addresses
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyState, list_recovery_keys
from strongroom.cluster.protocol.api.status import Finding, read_status
from strongroom.cluster.protocol.errors import NotFound
from strongroom.cluster.ui.client import PageClient
from strongroom.cluster.ui.commands import Commands

_WITH_STATE: Final = frozenset({"secret", "service", "node", "rollout"})
"""Kinds whose list can show only what needs attention."""
_FOR_ALL: Final = frozenset({"secret", "config", "service", "rollout", "team"})
_RESTRICTED: Final = frozenset({"node", "operator"})


class Link(NamedTuple):
    """A link to an object or a list."""

    text: str
    path: str


class ShownFinding(NamedTuple):
    """A finding with its links and commands."""

    why: str
    links: list[Link]
    commands: list[tuple[str, str]]
    """Each line, and when it is the right one."""


def attention(
    client: PageClient, commands: Commands, _query: Mapping[str, str]
) -> dict[str, object]:
    """Return the cluster's numbers and the findings, those that are unhealthy first."""
    status = client.send(read_status())
    client.remember_managers(list_api_addresses(status))
    shown: dict[bool, list[ShownFinding]] = {True: [], False: []}
    for finding in status["findings"]:
        shown[finding.get("level") == "unhealthy"].append(_shown(finding, client, commands))
    return {
        "unhealthy": shown[True],
        "weak": shown[False],
        "managers": status["managers"],
        "nodes": status.get("nodes") or {},
        "status": status,
    }


def _shown(finding: Finding, client: PageClient, commands: Commands) -> ShownFinding:
    why = finding.get("why") or ""
    kinds = _FOR_ALL | _RESTRICTED if client.sees_all else _FOR_ALL
    links = [
        _link(one["kind"], one["name"])
        for one in finding.get("objects") or []
        if one["kind"] in kinds or one["kind"] == "cluster"
    ]
    # A link shows what a command after "see" would.
    named = commands.named_in(why.replace("see `", "`see ") if links else why)
    fixes = [
        (line, one["when"])
        for one in finding.get("fixes") or []
        if (line := commands.offered(one["command"]))
    ]
    may_run = client.context.role != "auditor" or not links
    return ShownFinding(why, links, [*fixes, *((line, "") for line in named if may_run)])


def _link(kind: str, name: str) -> Link:
    if kind == "cluster":
        return Link("Managers and keys", "/cluster")
    if not name:
        return Link(f"{kind.capitalize()}s", f"/{kind}s" + "?attention=1" * (kind in _WITH_STATE))
    text = "The rollout" if kind == "rollout" else f"{kind.capitalize()} {name}"
    return Link(text, f"/{kind}s/{quote(name, safe='')}")


def managers(
    client: PageClient, _commands: Commands, _query: Mapping[str, str]
) -> dict[str, object]:
    """Return the managers, their engine, and the keys that open the store and its backups."""
    status = client.send(read_status())
    return {
        "status": status,
        "managers": status["managers"],
        "recovery_keys": _recovery_keys(client) if client.sees_all else None,
    }


def _recovery_keys(client: PageClient) -> list[RecoveryKeyState] | None:
    """Return the recovery keys; None if the role may not see them, or the managers have none."""
    try:
        response = client.send_if_permitted("recovery keys", list_recovery_keys())
    except NotFound:
        return None  # managers of 0.1.0
    return None if response is None else response["recovery_keys"]
