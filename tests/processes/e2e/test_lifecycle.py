"""Create, update and remove secrets, services and nodes, and check the files on real agents."""

import os
import shutil
import signal
from collections.abc import Iterator

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until

LARGEST = 511_999


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """One manager, two agents labelled by zone."""
    with running_cluster() as running:
        running.add_agent({"zone": "a"})
        running.add_agent({"zone": "b"})
        yield running


def _list_task_nodes(cluster: RunningCluster, service: str) -> set[str]:
    tasks = cluster.ok("GET", f"/v1/services/{service}/tasks")["tasks"]
    return {task["node"] for task in tasks}


def _list_nodes_with_file(cluster: RunningCluster, service: str, target: str) -> set[str]:
    return {agent.name for agent in cluster.agents if agent.read(service, target) is not None}


def _update_service(cluster: RunningCluster, name: str, **change: object) -> None:
    service = cluster.ok("GET", f"/v1/services/{name}")
    spec = {k: v for k, v in service["spec"].items() if not (k == "replicas" and v is None)}
    body = {
        "spec": {"name": name, **spec, **change},
        "expected_spec_number": service["spec_number"],
    }
    cluster.wait_rollout(cluster.ok("PUT", f"/v1/services/{name}", body)["rollout"])


def test_draining_a_node_moves_its_tasks_and_removes_its_files(cluster: RunningCluster) -> None:
    cluster.create_secret("drained", b"value")
    cluster.create_service("drains", 21_001, "drained")
    (before,) = _list_nodes_with_file(cluster, "drains", "drained")
    cluster.ok("PATCH", f"/v1/nodes/{before}", {"availability": "drain"})
    try:
        (after,) = {"n1", "n2"} - {before}
        wait_until(
            lambda: _list_nodes_with_file(cluster, "drains", "drained") == {after}, "the task moved"
        )
        assert _list_task_nodes(cluster, "drains") == {after}
        cluster.create_service("everywhere", 21_002, "drained", **{"global": True})
        assert _list_nodes_with_file(cluster, "everywhere", "drained") == {after}
    finally:
        cluster.ok("PATCH", f"/v1/nodes/{before}", {"availability": "active"})
    wait_until(
        lambda: _list_nodes_with_file(cluster, "everywhere", "drained") == {"n1", "n2"},
        "the node is back",
    )
    assert _list_task_nodes(cluster, "drains") == {after}, "a task that may stay does not move"


def test_only_nodes_matching_a_services_placement_constraint_get_its_secret_files(
    cluster: RunningCluster,
):
    cluster.create_secret("placed", b"value")
    cluster.create_service("zoned", 21_010, "placed", constraints=["node.labels.zone==b"])
    assert _list_nodes_with_file(cluster, "zoned", "placed") == {"n2"}
    cluster.ok("PATCH", "/v1/nodes/n2", {"add_labels": {"zone": "c"}})
    wait_until(
        lambda: not _list_nodes_with_file(cluster, "zoned", "placed"), "no node fits any more"
    )
    cluster.ok("PATCH", "/v1/nodes/n2", {"add_labels": {"zone": "b"}})
    wait_until(
        lambda: _list_nodes_with_file(cluster, "zoned", "placed") == {"n2"}, "the node fits again"
    )


def test_service_update_and_rollback_change_secret_files_in_place(cluster: RunningCluster) -> None:
    cluster.create_secret("first", b"1")
    cluster.create_secret("second", b"2")
    cluster.create_service("changing", 21_020, "first", constraints=["node.name==n1"])
    agent = cluster.agents[0]
    references = [{"source": "first", "target": "one"}, {"source": "second"}]
    _update_service(cluster, "changing", references=references)
    found = {name: agent.read("changing", name) for name in ("one", "second", "first")}
    assert found == {"one": b"1", "second": b"2", "first": None}
    cluster.wait_rollout(cluster.ok("POST", "/v1/services/changing/rollback")["rollout"])
    assert agent.read("changing", "first") == b"1"
    assert agent.read("changing", "second") is None
    cluster.ok("DELETE", "/v1/services/changing")
    wait_until(lambda: not agent.mount("changing").exists(), "the mount is gone")


def test_secret_cannot_be_removed_while_a_current_or_previous_service_spec_uses_it(
    cluster: RunningCluster,
) -> None:
    for name in ("used", "other"):
        cluster.create_secret(name, b"value")
    cluster.create_service("user", 21_030, "used")
    refused = cluster.call("DELETE", "/v1/secrets/used")
    assert refused.status == 409
    assert "user" in refused.body["message"]
    _update_service(cluster, "user", references=[{"source": "other"}])
    refused = cluster.call("DELETE", "/v1/secrets/used")
    assert refused.status == 409, "the previous spec would be rolled back to"
    assert "user" in refused.body["message"]
    cluster.ok("DELETE", "/v1/services/user")
    wait_until(
        lambda: cluster.call("DELETE", "/v1/secrets/used").status == 200, "nothing refers to it"
    )


def test_secret_names_that_differ_only_in_case_are_refused(cluster: RunningCluster) -> None:
    """On a case-insensitive file system, secrets `Password` and `password` would share one file."""
    cluster.create_secret("cased", b"value")
    refused = cluster.call("POST", "/v1/secrets?name=Cased", b"value")
    assert refused.status == 409
    assert refused.body["code"] == "already_exists"


def test_service_pinned_to_a_secret_version_keeps_that_version_through_rotations(
    cluster: RunningCluster,
):
    cluster.create_secret("numbered", b"value 1")
    pinned = [{"source": "numbered", "target": "pin", "version": 1}, {"source": "numbered"}]
    draft = {"name": "pins", "uid": 21_040, "gid": 21_040, "references": pinned}
    cluster.wait_rollout(cluster.ok("POST", "/v1/services", draft)["rollout"])
    assert cluster.rotate("numbered", b"value 2") == 2
    assert cluster.rotate("numbered", b"value 3") == 3
    (holder,) = [agent for agent in cluster.agents if agent.read("pins", "pin")]
    assert holder.read("pins", "pin") == b"value 1"
    assert holder.read("pins", "numbered") == b"value 3"
    shown = cluster.ok("GET", "/v1/secrets/numbered")
    assert [v["number"] for v in shown["versions"]] == [1, 2, 3]
    states = {v["number"]: v["state"] for v in shown["versions"]}
    assert states[3] == "primary"
    assert set(states.values()) <= {"primary", "active", "retired"}
    assert "value 3" not in str(shown)


def test_largest_value_is_delivered_and_larger_or_empty_values_are_refused(
    cluster: RunningCluster,
) -> None:
    largest = os.urandom(LARGEST)
    cluster.create_secret("large", largest)
    cluster.create_service("reader", 21_050, "large")
    (holder,) = [agent for agent in cluster.agents if agent.read("reader", "large")]
    assert holder.read("reader", "large") == largest
    assert cluster.rotate("large", largest[::-1]) == 2
    assert holder.read("reader", "large") == largest[::-1]
    refused = cluster.call("POST", "/v1/secrets?name=larger", largest + b"!")
    assert refused.status == 413
    assert refused.body["code"] == "payload_too_large"
    assert cluster.call("POST", "/v1/secrets?name=nothing", b"").status == 400


def test_files_have_the_requested_owner_and_mode(cluster: RunningCluster) -> None:
    """By default, a file has the service's uid and gid, and mode 0440."""
    cluster.create_secret("owned", b"value")
    references = [
        {"source": "owned"},
        {"source": "owned", "target": "mine", "uid": 21_061, "gid": 21_062, "mode": "0400"},
    ]
    draft = {
        "name": "owner", "uid": 21_060, "gid": 21_063, "references": references,
        "constraints": ["node.name==n1"],
    }  # fmt: skip
    cluster.wait_rollout(cluster.ok("POST", "/v1/services", draft)["rollout"])
    mount = cluster.agents[0].mount("owner")
    found = {name: (mount / name).stat() for name in ("owned", "mine")}
    facts = {name: (s.st_uid, s.st_gid, s.st_mode & 0o7777) for name, s in found.items()}
    assert facts == {"owned": (21_060, 21_063, 0o440), "mine": (21_061, 21_062, 0o400)}


def test_removed_node_wipes_its_files_and_cannot_rejoin_with_its_old_data(
    cluster: RunningCluster,
) -> None:
    agent = cluster.add_agent({"zone": "gone"})
    cluster.create_secret("evicted", b"value")
    cluster.create_service("leaving", 21_070, "evicted", constraints=["node.labels.zone==gone"])
    assert agent.read("leaving", "evicted") == b"value"
    cluster.ok("DELETE", f"/v1/nodes/{agent.name}")
    wait_until(lambda: agent.read("leaving", "evicted") is None, "the agent wiped")
    assert agent.name not in {n["name"] for n in cluster.ok("GET", "/v1/nodes")["nodes"]}
    agent.kill()
    logged = len(agent.text())
    agent.start()
    wait_until(lambda: "evicted" in agent.text()[logged:], "the restarted agent logs its eviction")
    assert agent.read("leaving", "evicted") is None
    agent.kill()
    token = cluster.ok("POST", "/v1/tokens", {"role": "worker"})["token"]
    join = ("join", "--name", agent.name, "--data-dir", str(agent.data_dir))
    shell, address = CommandLine(cluster.base / "shell"), cluster.managers[0].join
    words = (*join, "--manager", address)
    again = shell.run(*words, stdin=token.encode(), program="strongroom-agent")
    assert again.code == 1
    assert again.stdout == ""
    assert f"removed from the cluster; stop its agent, delete {agent.data_dir}" in again.stderr
    shutil.rmtree(agent.data_dir)
    shell.ok(*words, stdin=token.encode(), program="strongroom-agent")


def test_node_removed_while_offline_wipes_its_files_on_reconnect(cluster: RunningCluster) -> None:
    agent = cluster.add_agent({"zone": "away"})
    cluster.create_secret("left-behind", b"value")
    cluster.create_service("remote", 21_080, "left-behind", constraints=["node.labels.zone==away"])
    agent.kill()
    assert agent.read("remote", "left-behind") == b"value"
    cluster.ok("DELETE", f"/v1/nodes/{agent.name}")
    assert agent.read("remote", "left-behind") == b"value"
    agent.start()
    wait_until(lambda: agent.read("remote", "left-behind") is None, "the agent wiped")
    agent.kill()


def test_sighup_ends_neither_manager_nor_agent(cluster: RunningCluster) -> None:
    for daemon in (cluster.managers[0], cluster.add_agent()):
        for count in (1, 2):
            os.kill(daemon.pid, signal.SIGHUP)
            wait_until(lambda d=daemon, n=count: d.text().count("signal.ignored") == n, "logged")
        assert daemon.running
    cluster.ok("POST", "/v1/secrets?name=after-hangup", b"v")
