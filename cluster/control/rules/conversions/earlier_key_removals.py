"""Decides whether a key that an earlier release removed may still open the root key. Pure.

Up to store format 8, removing an unlock key or a recovery key left the root key in place. No record
shows such a removal, but the audit log does. Reading the log takes too long to repeat at every
start, so `manager.storage.upgrading` does it once, and starts the rotation in the transaction that
raises the format.
"""

from typing import Final

from strongroom.cluster.control.policy import Action
from strongroom.cluster.store.records.audit import AuditEntry

_REMOVALS: Final = frozenset(
    action.value
    for action in (Action.UNLOCK_KEY_REMOVE, Action.UNLOCK_KEY_ROTATE, Action.RECOVERY_KEY_REMOVE)
)
_WAITING_KEYS: Final = ("/unlock-key/", "/recovery-key/")


def is_key_removal(entry: AuditEntry) -> bool:
    """Return whether `entry` records that an unlock or recovery key was removed or replaced."""
    if entry.action == Action.RIGHT_DISCARD.value:
        return entry.allowed and any(kind in entry.resource for kind in _WAITING_KEYS)
    return entry.allowed and entry.action in _REMOVALS
