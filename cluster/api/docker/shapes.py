"""Shows secrets, configs, nodes, managers, services and tasks as Docker's engine does, and reads
the `filters` of its lists. Pure.

Source: the Docker Engine API, version 1.47.
"""

import hashlib
from collections.abc import Collection
from typing import Final

import msgspec

from strongroom.cluster.protocol.api import docker as api
from strongroom.cluster.protocol.api.checked import present
from strongroom.cluster.protocol.api.configs import Config
from strongroom.cluster.protocol.api.events import EventLine
from strongroom.cluster.protocol.api.managers import Manager
from strongroom.cluster.protocol.api.nodes import Node
from strongroom.cluster.protocol.api.secrets import Secret
from strongroom.cluster.protocol.api.service_specs import Reference, ServiceSpec
from strongroom.cluster.protocol.api.services import Service, Task
from strongroom.cluster.protocol.api.status import Status
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.undecodable import UNDECODABLE

_ENGINE: Final = "strongroom"


def index(*parts: object) -> int:
    """Return the number that an update must name: it differs after each change of these parts."""
    digest = hashlib.sha256(msgspec.json.encode(parts, order="deterministic")).digest()
    return int.from_bytes(digest[:6], "big")


def content(metadata: Secret | Config) -> api.DockerContent:
    """Return a secret, or the part of a config that is the same."""
    return {
        "ID": metadata["id"],
        "Version": {"Index": index(metadata["labels"])},
        "CreatedAt": metadata["created_at"],
        "UpdatedAt": metadata["updated_at"],
        "Spec": {"Name": metadata["name"], "Labels": metadata["labels"]},
    }


def config(metadata: Config, data: str | None = None) -> api.DockerContent:
    """Return a config. `data`: its content in base64."""
    found = content(metadata)
    if data is not None:
        found["Spec"]["Data"] = data
    if metadata.get("template"):
        found["Spec"]["Templating"] = {"Name": "golang"}
    return found


def node(response: Node) -> api.DockerNode:
    """Return an agent's node, as a worker."""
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
        "Status": {"State": response["state"], "Addr": _host(response["address"])},
    }


def manager(response: Manager, version: str) -> api.DockerNode:
    """Return a manager, which runs no tasks."""
    is_ready = response["state"] == "ready"
    return {
        "ID": response["id"],
        "Version": {"Index": 0},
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


def service(response: Service) -> api.DockerService:
    """Return a service with its secrets and configs. It runs no image."""
    spec = response["spec"]
    references = spec["references"]
    container: api.DockerContainerSpec = {
        "Image": "",
        "User": f"{spec['uid']}:{spec['gid']}",
        "Secrets": [
            {"File": _file(one, spec), "SecretName": one["source"]}
            for one in references
            if not one["config"]
        ],
        "Configs": [
            {"File": _file(one, spec), "ConfigName": one["source"]}
            for one in references
            if one["config"]
        ],
    }
    replicated: api.DockerMode = {"Replicated": {"Replicas": spec["replicas"]}}
    return {
        "ID": response["id"],
        "Version": {"Index": response["spec_number"]},
        "CreatedAt": response["created_at"],
        "UpdatedAt": response["updated_at"],
        "Spec": {
            "Name": response["name"],
            "Labels": spec["labels"],
            "TaskTemplate": {
                "ContainerSpec": container,
                "Placement": {"Constraints": spec["constraints"]},
            },
            "Mode": {"Global": {}} if spec["global"] else replicated,
        },
        "Endpoint": {"Spec": {}},
        "ServiceStatus": {
            "RunningTasks": response["tasks_running"],
            "DesiredTasks": response["tasks_desired"],
            "CompletedTasks": 0,
        },
    }


def _file(reference: Reference, spec: ServiceSpec) -> api.DockerFile:
    return {
        "Name": reference["target"],
        "UID": str(reference["uid"] if reference["uid"] is not None else spec["uid"]),
        "GID": str(reference["gid"] if reference["gid"] is not None else spec["gid"]),
        "Mode": int(reference["mode"], 8),
    }


def task(response: Task, of_service: Service, slot: int) -> api.DockerTask:
    """Return the task of a service on a node; its files are its container."""
    desired, error = response["desired_state"], response["error"]
    is_there = response["spec_number"] is not None and response["node_state"] == "ready"
    state = "failed" if error else desired if is_there else "pending"
    return {
        "ID": f"{of_service['id']}{response['node_id']}",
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
            "State": state,
            "Message": response["reason"],
            "Err": error,
        },
        "DesiredState": desired,
    }


def event(line: EventLine, at_s: float) -> api.DockerEvent:
    """Return an event."""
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
    """Return what clients ask before they act on a cluster: `status` as `/v1/status` has it."""
    managers, cluster_id = status["managers"], present(status["cluster_id"], "cluster_id")
    (own,) = [one for one in managers if one["name"] == status["manager"]]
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
                {"NodeID": one["id"], "Addr": one["api_address"]} for one in managers
            ],
            "Nodes": len(managers) + sum(present(status["nodes"], "nodes").values()),
            "Managers": len(managers),
            "Cluster": {"ID": cluster_id},
        },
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


class Filters:
    """What a request wants, in either of the two forms that clients send."""

    def __init__(self, text: str, known: Collection[str]) -> None:
        """Raise InvalidRequest for text that is no filter, and for a filter that is not `known`."""
        try:
            sent = msgspec.json.decode(text or "{}", type=dict[str, dict[str, bool] | list[str]])
        except UNDECODABLE:
            raise InvalidRequest("the filters are not valid") from None
        unknown = sent.keys() - set(known)
        if unknown:
            raise InvalidRequest(f"invalid filter {min(unknown)[:40]!r}")
        self._wanted = {key: tuple(values) for key, values in sent.items()}

    def of(self, key: str) -> tuple[str, ...]:
        """Return the values of one filter."""
        return self._wanted.get(key, ())

    def begins(self, key: str, *values: object) -> bool:
        """Return whether there is no such filter, or one of `values` begins with one of its."""
        wanted = self.of(key)
        return not wanted or any(str(value).startswith(wanted) for value in values)

    def matches(self, key: str, *values: object) -> bool:
        """Return whether there is no such filter, or one of `values` is one of its."""
        wanted = self.of(key)
        return not wanted or any(str(value) in wanted for value in values)
