"""Builds and stores records of managers, nodes and services for tests of `status`."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from strongroom.cluster.control.policy import Role
from strongroom.cluster.manager.reporting.status import ClusterStatus
from strongroom.cluster.protocol.ids import ManagerId, NodeId, ServiceId
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.kinds import Record
from strongroom.cluster.store.records.members import NodeState, NodeStatusRecord
from strongroom.cluster.store.records.services import (
    ServiceRecord,
    ServiceSpec,
    TaskRecord,
    TaskState,
    TaskStatusRecord,
    task_id,
)
from strongroom.cluster.store.steps import Create, Write
from tests.servers.manager.initialised_cluster import InitialisedCluster
from tests.unit.control.lab import build_operator

ADMIN = build_operator("ada", Role.ADMIN)
RED = build_operator("dan", Role.DEPLOYER, team="red")


def build_status(cluster: InitialisedCluster, provider: Path | None = None) -> ClusterStatus:
    return ClusterStatus(
        replace(cluster.config, unlock_key_file=provider),
        cluster.store,
        cluster.started,
        cluster.cases.requests,
        cluster.cases.presence,
        cluster.cases.hooks.count_usable_passwords,
    )


async def write_records(cluster: InitialisedCluster, *records: Record) -> None:
    await cluster.store.commit(Write(tuple(Create(record) for record in records)))


def build_manager(name: str, state: ManagerState = ManagerState.ACTIVE) -> ManagerRecord:
    return ManagerRecord(
        id=name, name=name, state=state, api_address="a:1", join_address="a:2", joined_at=0.0
    )


def build_node_status(name: str, state: NodeState, strength: str = "secure") -> NodeStatusRecord:
    return NodeStatusRecord(
        id=name,
        state=state,
        manager_id=ManagerId("m"),
        session_id="s",
        since=0.0,
        strength=strength,
    )


async def run_service(
    cluster: InitialisedCluster, name: str, team: str, *nodes: str, **reported: Any
) -> ServiceRecord:
    """Write the store records that make a service appear to run on each of `nodes`, and return the
    service's record. Keyword arguments set fields of the status that each node reports for it.
    """
    spec = ServiceSpec(replicas=len(nodes), labels={"team": team})
    service = ServiceRecord(id=name, name=name, spec=spec, created_at=0.0, updated_at=0.0)
    await write_records(cluster, service)
    for node_id in map(NodeId, nodes):
        task = task_id(ServiceId(name), node_id)
        placed = TaskRecord(
            id=task, service_id=ServiceId(name), node_id=node_id, state=TaskState.RUNNING,
            created_at=0.0,
        )  # fmt: skip
        await write_records(
            cluster, placed, TaskStatusRecord(id=task, spec_number=1, at=0.0, **reported)
        )
    return service
