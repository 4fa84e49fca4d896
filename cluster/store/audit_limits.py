"""Limits the addresses and changes in audit entries to what the store can hold. Pure.

An audit entry is committed together with the change that it describes. So a long description could
make a valid change too large for a transaction. `batch` prevents that with these functions. It
also has them remove credentials, because every entry passes through it.
"""

from typing import Final

import msgspec

from strongroom.cluster.protocol.audit_changes import CUT, EXISTS
from strongroom.cluster.protocol.credential_texts import MARK, redact
from strongroom.cluster.store.records.audit import AuditChange, AuditEntry

MAX_CHANGE_BYTES: Final = 64 * 1024
"""The limit for the changes in all audit entries of one write."""
_IMPORTANCE: Final = {
    **dict.fromkeys((EXISTS, "role", "hook", "version", "signed-by", "admin-group"), 3),
    **dict.fromkeys(("member", "group", "grant", "require-group", "require-domain"), 2),
    **dict.fromkeys(("waiting", "waiting-member", "waiting-group", "unlock-key", "account"), 2),
    **dict.fromkeys(("label", "secret", "config", "constraint", "confine", "reserve"), 1),
}
"""The settings that are cut last: rights, hooks and versions. All others have importance 0.

Labels and secret references are rights too. But a deployer can add many, and must not be able to
displace a version or a hook with them.
"""


def strip_entries(entries: tuple[AuditEntry, ...]) -> tuple[AuditEntry, ...]:
    """Return `entries` without their addresses, changes and reasons."""
    return tuple(
        msgspec.structs.replace(entry, address="", changes=(), reason="") for entry in entries
    )


def redact_entries(entries: tuple[AuditEntry, ...]) -> tuple[AuditEntry, ...]:
    """Return `entries` without the tokens and keys that a caller has put into their texts."""
    if MARK not in msgspec.msgpack.encode(entries):
        return entries
    text = redact(msgspec.json.encode(entries).decode())
    return msgspec.json.decode(text, type=tuple[AuditEntry, ...])


def cut_changes(entries: tuple[AuditEntry, ...], room_bytes: int) -> tuple[AuditEntry, ...]:
    """Drop the least important changes of `entries` until the others fit into `room_bytes`.

    An entry that loses changes gets a last item with their number, which is not counted.
    """
    kept: set[AuditChange] = set()
    changes = (change for entry in entries for change in entry.changes)
    for change in sorted(changes, key=_get_importance, reverse=True):
        room_bytes -= len(msgspec.msgpack.encode(change))
        if room_bytes < 0:
            break
        kept.add(change)
    return tuple(_keep_only(entry, kept) for entry in entries)


def _get_importance(change: AuditChange) -> int:
    return _IMPORTANCE.get(change.setting.partition(" ")[0], 0)  # as in "version 3"


def _keep_only(entry: AuditEntry, kept: set[AuditChange]) -> AuditEntry:
    changes = [change for change in entry.changes if change in kept]
    if lost := len(entry.changes) - len(changes):
        changes.append(AuditChange("", CUT, None, str(lost)))
    return msgspec.structs.replace(entry, changes=tuple(changes))
