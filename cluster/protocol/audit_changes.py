"""The words in audit entries that code reads: a few settings of their changes, and actions."""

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

ANY_NAME: Final = "*"
"""As in `secret/*`, stands for the objects of a merged refusal that did not fit into its list."""
NODE_DOWN: Final = "node.down"
NODE_READY: Final = "node.ready"
"""These two are the actions of a node's loss and return."""
