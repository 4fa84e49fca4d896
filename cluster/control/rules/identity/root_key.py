"""Detects when a request to rotate the root key is just a retry of the last rotation. Pure."""

from typing import Final

import msgspec

from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord
from strongroom.cluster.store.steps import Replace
from strongroom.cluster.store.view import View

REPEATED_S: Final = 3_600.0
"""For this long after a root key rotation, another rotation request is treated as a retry."""


def repeats_last_rotation(cluster: ClusterRecord, now_s: float) -> bool:
    """Return whether a request to rotate the root key should be treated as a retry.

    A request soon after the last rotation counts as a retry, unless there is a new reason to
    rotate. The removal of an unlock key, an operator or a manager is such a reason. Store formats
    before 3 do not track these removals, so with them no request counts as a retry.
    """
    return cluster.root_key_fresh and now_s - cluster.root_key_at < REPEATED_S


def expose_root_key(view: View) -> list[Replace]:
    """Return write steps to flag the root key as possibly known to an outsider.

    Use this when removing a manager, an operator, or a key that unlocks the root key. With the flag
    set, a request to rotate the root key is never mistaken for a retry.
    """
    stored = view.cluster.get_intact(CLUSTER_ID)
    if stored is None or not stored.record.root_key_fresh:
        return []
    return [Replace(stored, msgspec.structs.replace(stored.record, root_key_fresh=False))]
