"""Decides whether a request to replace the root key repeats the last one. Pure."""

from typing import Final

import msgspec

from strongroom.cluster.store.records.cluster import CLUSTER_ID, ClusterRecord
from strongroom.cluster.store.steps import Replace
from strongroom.cluster.store.view import View

REPEATED_S: Final = 3_600.0
"""For this long after a root key rotation, a new request is treated as a retry of the last."""


def repeats_last_rotation(cluster: ClusterRecord, now_s: float) -> bool:
    """Return whether the last rotation is recent, and nobody has lost access since it began.

    Before format 3 the store cannot record that, so every request is a new rotation.
    """
    return cluster.root_key_fresh and now_s - cluster.root_key_at < REPEATED_S


def expose_root_key(view: View) -> list[Replace]:
    """Return the step that notes that a removed key, operator or manager may know the root key."""
    stored = view.cluster.get_intact(CLUSTER_ID)
    if stored is None or not stored.record.root_key_fresh:
        return []
    return [Replace(stored, msgspec.structs.replace(stored.record, root_key_fresh=False))]
