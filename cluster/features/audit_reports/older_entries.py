"""Reads the names of objects from the texts of audit entries from before store format 9.

Such an entry lacks `subjects`, and before format 8 also its changes. It cannot be migrated,
because the chain's digests cover it. The patterns here are those of the releases that wrote it, so
today's wording is free to change.
"""

import re
from collections.abc import Iterator
from typing import Final

from strongroom.cluster.control.policy import Action
from strongroom.cluster.store.records.audit import AuditEntry

_SERVICE_ACTIONS: Final = ("service.", "rollout.", "secret.remove", "config.remove")
_VERBS: Final = ("attached", "detached", "changed", "rollback dropped", "may not use", "not found")


def read_changed_objects(entry: AuditEntry) -> Iterator[str]:
    """Yield the objects that the entry's action changed, such as `secret/db`."""
    if not entry.allowed:
        return
    match entry.action:
        case Action.SECRET_RETIRE | Action.SECRET_WARN:  # "db/1 retired, db/1 destroyed"
            yield from (f"secret/{part.partition('/')[0]}" for part in entry.detail.split(", "))
        case Action.SECRET_EXPOSE:  # "operation ID: db api-key"
            yield from (f"secret/{name}" for name in entry.detail.partition(": ")[2].split())
        case Action.OPERATOR_REMOVE:  # "team/red: member bob: use -> none; team/blue: ..."
            yield from (part.partition(": ")[0] for part in entry.detail.split("; "))
        case Action.NODE_TRUST:  # "token ID"
            yield f"join-token/{entry.detail.removeprefix('token ')}"
        case _:
            pass


def read_involved_objects(entry: AuditEntry) -> Iterator[str]:
    """Yield the objects that the entry's action only involved, such as an attached secret."""
    for part in entry.detail.split("; "):
        verb, _, names = part.partition(": ")
        if entry.action == Action.SECRET_COMPARE and entry.allowed:  # "same: db api"
            yield from (f"secret/{name}" for name in names.split())
        elif entry.action.startswith(_SERVICE_ACTIONS) and verb in _VERBS:  # "attached: secret/db"
            yield from names.split()
    if entry.reason.startswith("join-token/"):
        yield entry.reason.partition(":")[0]
    if entry.action.startswith("team.") and not entry.changes:  # "member bob: none -> use"
        yield from (f"operator/{name}" for name in re.findall(r"\bmember (\S+): ", entry.detail))
