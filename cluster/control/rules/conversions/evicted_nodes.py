"""Marks the nodes that were evicted; store formats up to 8 record only a removal. Pure.

The values that an eviction has exposed have the node's name. A node whose eviction marked no value
cannot be told from one that was only removed.
"""

from collections.abc import Iterator

import msgspec

from strongroom.cluster.store.steps import Replace, Step
from strongroom.cluster.store.view import View


def find_changes(view: View) -> Iterator[tuple[Step, ...]]:
    """Yield a change for each removed node that exposed a value, and that lacks the mark."""
    nodes = sorted(view.nodes.intact(), key=lambda stored: -stored.record.created_at)
    unmarked = {stored.record.name for stored in nodes if stored.record.revoked_at is not None}
    unmarked -= {stored.record.name for stored in nodes if stored.record.is_evicted}
    if not unmarked:
        return
    exposures = {
        (version.exposed_by, version.exposed_at)
        for stored in view.secrets.intact()
        for version in stored.record.versions
        if version.exposed_by in unmarked and version.exposed_at is not None
    }
    evicted = {}
    for name, at_s in exposures:
        # A name can be used again, so take the last node that had it before the eviction.
        for stored in nodes:
            node = stored.record
            if node.name == name and node.revoked_at is not None and node.created_at <= at_s:
                evicted[node.id] = stored
                break
    for stored in evicted.values():
        yield (Replace(stored, msgspec.structs.replace(stored.record, is_evicted=True)),)
