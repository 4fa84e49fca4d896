"""Helpers that read the web UI's topology data and simulate a restore from backup."""

from typing import Any

from msgspec.structs import replace

from strongroom.cluster.features.ui.manager import topology
from strongroom.cluster.host.system import iso_time
from strongroom.cluster.store.records.cluster import CLUSTER_ID
from tests.unit.control.lab import AUDITOR
from tests.unit.dispatcher.lab import DispatchLab


async def mark_restored(lab):
    """Mark the cluster as just restored from a backup, and return the time of that restore."""
    lab.clock.advance(60)
    at, cluster = int(lab.clock.now_s()), lab.view.cluster[CLUSTER_ID].record
    await lab.write(
        replace(cluster, incarnation_counter=at, first_version=900, previous_incarnation="1-a")
    )
    return iso_time(at)


def read_topology(lab: DispatchLab, **query: Any) -> Any:
    return topology.TopologyReader(lab.requests).read(AUDITOR, **query)
