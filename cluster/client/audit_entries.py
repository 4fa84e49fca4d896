"""Prepares audit entries for people, on a terminal and on the web page.

The log is exact but hard to read: it has ids and timestamps, and a quarter of its entries are the
managers' housekeeping. A pipe gets only `with_exact_detail` and `describe_changes` from here.
"""

import re
import shlex
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import UTC, datetime
from itertools import groupby
from typing import Final

from strongroom.cluster.client import readable
from strongroom.cluster.client.manager_names import ManagerNames
from strongroom.cluster.client.summaries import with_delivery_names
from strongroom.cluster.protocol.api.audit import AuditChange, AuditLogEntry
from strongroom.cluster.protocol.audit_changes import (
    ANY_NAME,
    CUT,
    EXISTS,
    NODE_DOWN,
    NODE_READY,
    TASK,
)
from strongroom.cluster.protocol.plurals import counted
from strongroom.cluster.protocol.printable import quote_as_text

_ROUTINE: Final = frozenset(
    {"cluster.alive", "manager.renew", "placement.change", "record.sweep", "rollout.update"}
)
_OUTAGES_SHOWN: Final = 10
"""More losses and returns of nodes in a row are folded like routine entries."""
_GOOD_ENDS: Final = frozenset({"finished", "superseded"})
_HIDDEN: Final = frozenset(
    {"health-cmd", "health-url", "on-change-command", "issuer", "ldap", "ca-file", "generate"}
)
_QUERY_TIME: Final = re.compile(r"\b(since|until)=(\d{1,10})\.\d+")


def fold_routine(entries: Iterable[AuditLogEntry]) -> Iterator[AuditLogEntry | str]:
    """Yield `entries`, with a text in place of each run of the managers' routine entries."""
    for is_own, grouped in groupby(entries, lambda entry: _is_outage(entry) or _is_routine(entry)):
        if not is_own:
            yield from grouped
            continue
        run = list(grouped)
        actions = Counter(entry["action"] for entry in run if _is_outage(entry))
        if actions.total() <= _OUTAGES_SHOWN:
            yield from _fold_runs(run)
        else:
            counts = " and ".join(f"{count:,} {action}" for action, count in actions.items())
            yield f"{counted(len(run), 'entry')} of the managers, with {counts}"


def _is_outage(entry: AuditLogEntry) -> bool:
    return entry["action"] in {NODE_DOWN, NODE_READY}


def _fold_runs(entries: Iterable[AuditLogEntry]) -> Iterator[AuditLogEntry | str]:
    for is_routine, run in groupby(entries, _is_routine):
        if not is_routine:
            yield from run
        else:
            count = sum(1 for _ in run)
            yield f"{counted(count, 'routine entry')} of the managers"


def _is_routine(entry: AuditLogEntry) -> bool:
    """Return whether an entry is housekeeping. A rollout that stops or goes back is not."""
    if entry["action"] == "rollout.update" and (
        entry["detail"]
        or any(change["new"] not in _GOOD_ENDS for change in entry.get("changes", ()))
    ):
        return False
    is_by_manager = readable.who(entry["caller"]).startswith("manager/")
    return entry["action"] in _ROUTINE and entry["allowed"] is True and is_by_manager


def with_exact_detail(entry: AuditLogEntry) -> AuditLogEntry:
    """Return an entry whose `detail` names what was delivered, and misnames no revoked version."""
    if entry["action"] != "rotation.step":
        return with_delivery_names(entry)
    # Entries from before store format 9 name the version that replaced the revoked one.
    old, exact = "told retire of version", "told to retire what preceded version"
    return {**entry, "detail": entry["detail"].replace(old, exact)}


def describe_name_reuse(reused_at: str) -> str:
    """Return the note for a history that is about two secrets; see `AuditPage.name_reused_at`."""
    return (
        "an earlier secret had this name; the present one was created at "
        f"{readable.exact_time(reused_at)}Z, and counts its versions anew"
    )


def with_names(entry: AuditLogEntry, managers: ManagerNames) -> AuditLogEntry:
    """Return an entry with names in place of ids, and without a `detail` that repeats changes."""
    entry = with_exact_detail(entry)
    caller, resource, detail = readable.who(entry["caller"]), entry["resource"], entry["detail"]
    if node := entry.get("node"):
        caller = f"node/{node}" if caller.startswith("node/") else caller
        resource = f"node/{node}" if resource.startswith("node/") else resource
    if (changes := entry.get("changes")) and changes[-1]["setting"] != CUT:
        detail = "; ".join(part for part in detail.split("; ") if " -> " not in part)
        if changes[0]["setting"] == TASK:
            detail = ""  # only ids
    if entry["action"] == "audit.read":
        detail = _QUERY_TIME.sub(_format_query_time, detail).replace("refused=True", "refused")
    caller, resource = managers.insert_names(caller), managers.insert_names(resource)
    return {**entry, "caller": caller, "resource": resource, "detail": detail}


def _format_query_time(found: re.Match[str]) -> str:
    return f"{found[1]}={datetime.fromtimestamp(int(found[2]), UTC):%Y-%m-%dT%H:%M:%SZ}"


def describe_changes(entry: AuditLogEntry) -> list[str]:
    """Return a line for each object that an entry changed, such as `keep: 1 -> 7`.

    A line begins with its object, unless that is the entry's resource. A refusal has its reason
    instead, and its existing objects if there are any besides its resource.
    """
    lines = [quote_as_text(reason)] if (reason := entry.get("reason")) else []
    if (objects := entry.get("objects")) and objects != [entry["resource"]]:
        lines.append(quote_as_text(f"objects: {', '.join(map(_describe_object, objects))}"))
    for name, changes in groupby(entry.get("changes", ()), lambda change: change["object"]):
        text = "; ".join(_describe_settings(list(changes)))
        lines.append(quote_as_text(text if name in {"", entry["resource"]} else f"{name} {text}"))
    return lines


def _describe_object(resource: str) -> str:
    kind, _, name = resource.partition("/")
    return f"and more of the kind {kind}, which did not fit" if name == ANY_NAME else resource


def _describe_settings(changes: list[AuditChange]) -> Iterator[str]:
    """Yield a few words for each change of one object."""
    # Each read of a response's field checks its type, which adds up in a long log.
    fields = [(change["setting"], change["old"], change["new"]) for change in changes]
    is_removed = fields[0][0] == EXISTS and fields[0][2] == "no"
    for setting, old, new in fields:
        if setting == EXISTS:
            yield "removed" if is_removed else "created"
        elif setting == CUT:
            yield f"and {_format_value(setting, new)} more changes, which did not fit into the log"
        elif setting == "certificate" and any(name == "certificate-expires" for name, *_ in fields):
            continue  # the date says more than the serial number
        elif words := _describe_event(setting, old, new):
            yield words
        elif old is None:
            yield f"{setting}: {_format_value(setting, new)}"
        elif is_removed and new in {None, "removed"}:
            yield f"{setting} was {_format_value(setting, old)}"
        else:
            yield f"{setting}: {_format_value(setting, old)} -> {_format_value(setting, new)}"


def _describe_event(setting: str, old: str | None, new: str | None) -> str:
    """Return words for a change whose old and new value would be cryptic, or else ""."""
    if setting == TASK:
        return f"placed on node/{new}" if new else f"removed from node/{old}"
    if setting == "name-reserved":
        return "the name stays reserved" if new == "yes" else "the name is no longer reserved"
    if setting in _HIDDEN and old == "set" and new in {"changed", "removed"}:
        return f"{setting} {new}"
    return ""


def _format_value(setting: str, value: str | None) -> str:
    if value is None:
        return "none"
    if setting.endswith("expires"):
        return readable.exact_time(value)
    # Quoted, so that a label's value cannot pass for another change.
    return readable.who(value) if setting == "created-by" else shlex.quote(value)
