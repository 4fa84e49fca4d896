"""Converts secrets, configs, nodes, managers, services and tasks to Docker's API format. Pure.

Source: the Docker Engine API, version 1.47.
"""

import hashlib
from collections.abc import Sequence
from typing import Final

import msgspec

from strongroom.cluster.features.docker_api.service_specs import SourceIds, show_spec
from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.checked import present
from strongroom.cluster.protocol.api.configs import Config
from strongroom.cluster.protocol.api.events import EventLine
from strongroom.cluster.protocol.api.managers import Manager
from strongroom.cluster.protocol.api.nodes import Node
from strongroom.cluster.protocol.api.rollouts import Rollout
from strongroom.cluster.protocol.api.secrets import Secret
from strongroom.cluster.protocol.api.services import Service, Task
from strongroom.cluster.protocol.api.status import Status
from strongroom.cluster.protocol.ids import ID_SIZE, format_id

_ENGINE: Final = "strongroom"
_UPDATE_STATES: Final = {
    "running": "updating",
    "paused": "paused",
    "failed": "paused",
    "finished": "completed",
    "rolling_back": "rollback_started",
    "rolled_back": "rollback_completed",
}


def index(*parts: object) -> int:
    """Return a number for Docker's `Version.Index` field, which shows if an object has changed.

    The number is a hash of `parts`, the object's relevant attributes.
    """
    digest = hashlib.sha256(msgspec.json.encode(parts, order="deterministic")).digest()
    return int.from_bytes(digest[:6], "big")


def content(metadata: Secret | Config) -> api.DockerContent:
    """Convert the id, name, labels and timestamps of a secret or config to Docker's format."""
    return {
        "ID": metadata["id"],
        "Version": {"Index": index(metadata["labels"])},
        "CreatedAt": metadata["created_at"],
        "UpdatedAt": metadata["updated_at"],
        "Spec": {"Name": metadata["name"], "Labels": metadata["labels"]},
    }


def config(metadata: Config, data: str | None = None) -> api.DockerContent:
    """Convert a config to Docker's format. `data` is its content in base64."""
    found = content(metadata)
    if data is not None:
        found["Spec"]["Data"] = data
    if metadata.get("template"):
        found["Spec"]["Templating"] = {"Name": "golang"}
    return found


def node(response: Node) -> api.DockerNode:
    """Convert a node to Docker's format, with the role `worker`."""
    spec: api.DockerNodeSpec = {
        "Labels": response["labels"],
        "Role": "worker",
        "Availability": response["availability"],
    }
    return {
        "ID": response["id"],
        "Version": {"Index": index(response["labels"], response["availability"])},
        "CreatedAt": response["created_at"],
        "UpdatedAt": response["state_since"] or response["created_at"],
        "Spec": spec,
        "Description": _description(response["name"], response["agent_version"]),
        "Status": {"State": _node_state(response["state"]), "Addr": _host(response["address"])},
    }


def manager(response: Manager, version: str) -> api.DockerNode:
    """Convert a manager to a Docker node, shown as drained because it runs no tasks."""
    is_ready = response["state"] == "ready"
    return {
        "ID": response["id"],
        "Version": {"Index": 1},  # nothing of it can be changed here
        "CreatedAt": response["joined_at"],
        "UpdatedAt": response["joined_at"],
        "Spec": {"Labels": {}, "Role": "manager", "Availability": "drain"},
        "Description": _description(response["name"], version if is_ready else ""),
        "Status": {
            "State": "ready" if is_ready else "down",
            "Addr": _host(response["api_address"]),
        },
        "ManagerStatus": {
            "Leader": response["leader"],
            "Reachability": "reachable" if is_ready else "unreachable",
            "Addr": response["api_address"],
        },
    }


def _node_state(state: str) -> str:
    """Return the nearest of the node states that Docker knows."""
    return {"unresponsive": "unknown", "evicted": "down", "removed": "down"}.get(state, state)


def node_of_task(response: Task) -> api.DockerNode:
    """Describe a task's node in Docker's format, with only the node's id, name and state."""
    return {
        "ID": response["node_id"],
        "Version": {"Index": 1},
        "CreatedAt": None,
        "UpdatedAt": None,
        "Spec": {"Labels": {}, "Role": "worker", "Availability": ""},
        "Description": _description(response["node"], ""),
        "Status": {"State": _node_state(response["node_state"]), "Addr": ""},
    }


def service(response: Service, source_ids: SourceIds) -> api.DockerService:
    """Convert a service to Docker's format, with its secrets and configs but no image."""
    found: api.DockerService = {
        "ID": response["id"],
        "Version": {"Index": response["spec_number"]},
        "CreatedAt": response["created_at"],
        "UpdatedAt": response["updated_at"],
        "Spec": show_spec(response["name"], response["spec"], source_ids),
        "Endpoint": {"Spec": {}},
        "ServiceStatus": {
            "RunningTasks": response["tasks_running"],
            "DesiredTasks": response["tasks_desired"],
            "CompletedTasks": 0,
        },
    }
    if response["previous_spec"] is not None:
        found["PreviousSpec"] = show_spec(response["name"], response["previous_spec"], source_ids)
    return found


def update_status(
    rollout: Rollout, of_service: Service, tasks: Sequence[Task]
) -> api.DockerUpdateStatus | None:
    """Describe the progress of a service's latest update as Docker's `UpdateStatus`.

    `docker service update` polls this status. The command succeeds when it sees `completed`, and
    fails when it sees `paused`.

    Returns None if Docker has no equivalent of the rollout's state. Also returns None if the
    rollout has finished, but some tasks still lack their files. The command then waits for the
    tasks instead.
    """
    state, message = _UPDATE_STATES.get(rollout["state"]), rollout["reason"]
    waiting = of_service.get("waiting")
    if waiting and state in {"updating", "completed"} and rollout["reached"] == rollout["total"]:
        state, message = "paused", waiting  # else the command would wait for ever, without a reason
    if state is None or (state == "completed" and not _has_converged(of_service, tasks)):
        return None
    return {
        "State": state,
        "StartedAt": rollout["started_at"],
        "CompletedAt": rollout["finished_at"],
        "Message": message or f"update {state.replace('_', ' ')}",
    }


def _has_converged(of_service: Service, tasks: Sequence[Task]) -> bool:
    return len(tasks) == of_service["tasks_desired"] and all(
        _task_state(task) == "running" and is_up_to_date(task, of_service) for task in tasks
    )


def is_up_to_date(response: Task, of_service: Service) -> bool:
    """Return whether the task in `response` has its service's current spec.

    A task without a spec number counts as up to date.
    """
    return response["spec_number"] in {None, of_service["spec_number"]}


def _task_state(response: Task) -> str:
    if response["error"]:
        return "failed"
    if response["spec_number"] is None or response["node_state"] != "ready":
        return "pending"
    is_unproven = response["desired_state"] == "running" and response["health"] not in {
        "",
        "healthy",
    }
    return "starting" if is_unproven else response["desired_state"]


def task(response: Task, of_service: Service, slot: int) -> api.DockerTask:
    """Convert the task in `response` to Docker's format.

    `slot` is Docker's number for the task within its service. In Docker, a task's state is that of
    its container. Here it shows whether the task's files have been delivered.
    """
    # Docker's command shows the first 12 characters, so these must differ between tasks.
    digest = hashlib.sha256(f"{of_service['id']}.{response['node_id']}".encode()).digest()
    unhealthy = response["health_detail"] if response["health"] == "unhealthy" else ""
    return {
        "ID": format_id(digest[:ID_SIZE]),
        "Version": {"Index": response["spec_number"] or 0},
        "CreatedAt": response["since"],
        "UpdatedAt": response["since"],
        "Labels": {},
        "Spec": {"ContainerSpec": {"Image": ""}},
        "ServiceID": of_service["id"],
        "Slot": slot,
        "NodeID": response["node_id"],
        "Status": {
            "Timestamp": response["since"],
            "State": _task_state(response),
            "Message": response["reason"],
            "Err": response["error"] or unhealthy,
            "ContainerStatus": {"ContainerID": ""},
        },
        "DesiredState": response["desired_state"],
    }


def event(line: EventLine, at_s: float) -> api.DockerEvent:
    """Convert an event to Docker's format."""
    more = {key: str(value) for key, value in line["attributes"].items()}
    return {
        "Type": line["type"],
        "Action": line["action"],
        "Actor": {"ID": line["id"], "Attributes": {**more, "name": line["name"]}},
        "scope": "swarm",
        "time": int(at_s),
        "timeNano": int(at_s * 1_000_000_000),
    }


def info(status: Status, version: str) -> api.DockerInfo:
    """Build the response for `docker info` from the cluster's status."""
    managers, cluster_id = status["managers"], present(status["cluster_id"], "cluster_id")
    (own,) = [member for member in managers if member["name"] == status["manager"]]
    return {
        "ID": cluster_id,
        "Name": status["manager"],
        "ServerVersion": version,
        "OSType": "linux",
        "Swarm": {
            "NodeID": own["id"],
            "NodeAddr": _host(own["api_address"]),
            "LocalNodeState": "active",
            "ControlAvailable": True,
            "Error": "",
            "RemoteManagers": [
                {"NodeID": member["id"], "Addr": member["api_address"]} for member in managers
            ],
            "Nodes": len(managers) + sum(present(status["nodes"], "nodes").values()),
            "Managers": len(managers),
            "Cluster": cluster(status),
        },
    }


def cluster(status: Status) -> api.DockerCluster:
    """Describe the cluster in Docker's format.

    Swarm's autolock is reported as on, because no manager opens its store without an unlock key.
    """
    created_at = min(member["joined_at"] for member in status["managers"])
    return {
        "ID": present(status["cluster_id"], "cluster_id"),
        "Version": {"Index": 1},
        "CreatedAt": created_at,
        "UpdatedAt": created_at,
        "Spec": {"Name": "default", "Labels": {}, "EncryptionConfig": {"AutoLockManagers": True}},
    }


def _description(name: str, version: str) -> api.DockerNodeDescription:
    return {
        "Hostname": name,
        "Platform": {"Architecture": "", "OS": "linux"},
        "Resources": {},
        "Engine": {"EngineVersion": f"{_ENGINE} {version}".strip() if version else ""},
        "TLSInfo": {},
    }


def _host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]") or address
