"""The web UI's audit log page."""

from collections.abc import Mapping
from typing import Final

from strongroom.cluster.client.audit_entries import (
    describe_changes,
    describe_name_reuse,
    fold_routine,
    with_names,
)
from strongroom.cluster.client.manager_names import ManagerNames
from strongroom.cluster.features.ui.client import PageClient
from strongroom.cluster.features.ui.commands import Commands
from strongroom.cluster.features.ui.listing import ROWS
from strongroom.cluster.protocol.api.audit import AuditLogEntry, read_audit
from strongroom.cluster.protocol.api.managers import list_managers
from strongroom.cluster.protocol.credential_texts import to_search_term
from strongroom.cluster.protocol.errors import InvalidRequest

FILTERS: Final = ("request_id", "caller", "action", "resource")
READINGS: Final = 5
"""The maximum number of chunks of the audit log to search for one web page.

Each chunk takes one API request. If no entry matches, the page offers to search further.
"""


def index(client: PageClient, commands: Commands, query: Mapping[str, str]) -> dict[str, object]:
    """Return the template variables for the audit entries that match `query`, newest first.

    This page has no live updates, because every read of the audit log adds an entry to the log.
    """
    query = {name: to_search_term(name, text) for name, text in query.items()}
    is_trimmed, reused_at = False, None
    wanted = [(name, query[name]) for name in FILTERS if query.get(name)]
    if query.get("refused"):
        wanted.append(("refused", "true"))
    entries: list[AuditLogEntry] = []
    cursor = _parse_cursor(query.get("cursor", ""))
    names = ManagerNames(lambda: client.send(list_managers())["managers"])
    for _ in range(READINGS):
        request = read_audit(
            order="newest",
            limit=ROWS,
            request_id=query.get("request_id", ""),
            caller=names.resolve_caller(query.get("caller", "")),
            action=query.get("action", ""),
            resource=query.get("resource", ""),
            refused=bool(query.get("refused")),
            cursor=cursor,
        )
        response = client.send_if_permitted("the audit", request)
        if response is None:
            cursor = None
            break
        entries += response["entries"]
        cursor, is_trimmed = response.get("next"), bool(response.get("checkpoint"))
        reused_at = response.get("name_reused_at") or reused_at
        if entries or cursor is None:
            break
    flags = [word for name, value in wanted for word in _flag(name, value)]
    rows = entries if wanted or query.get("all") else fold_routine(entries)
    return {
        "query": {name: query.get(name, "") for name in (*FILTERS, "refused", "all")},
        "entries": [row if isinstance(row, str) else _make_row(row, names) for row in rows],
        "cursor": query.get("cursor", ""),
        "next": cursor,
        "is_trimmed": is_trimmed,
        "name_reuse": reused_at and describe_name_reuse(reused_at),
        "line": commands.command("audit", "query", *flags),
    }


def _make_row(entry: AuditLogEntry, names: ManagerNames) -> dict[str, object]:
    named = with_names(entry, names)
    return {**named, "address": named.get("address", ""), "changes": describe_changes(named)}


def _parse_cursor(text: str) -> int | None:
    try:
        return int(text) if text else None
    except ValueError:
        raise InvalidRequest("the cursor in the address is no number; start again") from None


def _flag(name: str, value: str) -> tuple[str, ...]:
    return ("--refused",) if name == "refused" else (f"--{name.replace('_', '-')}", value)
