"""The settings in an audit entry's changes that are not named after a flag, and that code reads."""

from typing import Final

EXISTS: Final = "exists"
"""Changes from "no" to "yes" when the object is created, and back when it is removed."""
TASK: Final = "task"
"""A service's task was placed on the node with the new name, or removed from the old one."""
EVICTED_NODE: Final = "evicted-node"
"""A rotation was started by the eviction of the node with this name."""
UNLOCK_KEY: Final = "unlock-key"
"""An unlock key, as `NAME:ID`, that was added or removed, or that unlocked a manager."""
CUT: Final = "cut"
"""Ends a list that is incomplete. The new value is the number of changes that were left out."""
