"""Managers report a node that stops responding, and eventually move its tasks."""

from collections.abc import Iterator

import pytest

from tests.harness.clusters import large_services as large
from tests.harness.clusters.running import wait_until
from tests.harness.simulation.processes import SimulatedCluster, simulated_cluster


@pytest.fixture
def cluster() -> Iterator[SimulatedCluster]:
    with simulated_cluster(agents=2) as running:
        yield running


def _list_nodes(cluster: SimulatedCluster, service: str) -> set[str]:
    return {task["node"] for task in cluster.ok("GET", f"/v1/services/{service}/tasks")["tasks"]}


def test_tasks_of_a_down_node_move_after_a_grace_period(cluster: SimulatedCluster) -> None:
    """A down node may soon return, so its tasks do not move at once. If it returns after they have
    moved, its secret files are deleted.
    """
    cluster.create_secret("moving", b"value")
    cluster.create_service("moves", 21_090, "moving")
    (before,) = [a for a in cluster.agents if a.running and a.read("moves", "moving")]
    before.stop()
    assert _list_nodes(cluster, "moves") == {before.name}
    wait_until(lambda: cluster.node(before.name)["state"] == "down", "the node is down")
    wait_until(
        lambda: before.name not in _list_nodes(cluster, "moves"), "its task moved", timeout_s=120
    )
    (after,) = _list_nodes(cluster, "moves")
    (other,) = [agent for agent in cluster.agents if agent.name == after]
    wait_until(lambda: other.read("moves", "moving") == b"value", "the other node serves")
    before.start()
    wait_until(lambda: before.read("moves", "moving") is None, "the first one gave it up")


@pytest.mark.threat("T-112")
def test_status_reports_a_node_that_stops_acknowledging_secret_deliveries(
    cluster: SimulatedCluster,
):
    def is_named() -> bool:
        findings = cluster.ok("GET", "/v1/status")["findings"]
        return any(
            "acknowledge nothing" in finding["why"] and "n1" in finding["why"]
            for finding in findings
        )

    agent = cluster.agents[0]
    cluster.create_secret("key", b"first")
    cluster.create_service("pay", 23_301, "key", constraints=["node.name==n1"])
    large.rotate_bystander(cluster, agent, b"second")
    assert not is_named()
    with cluster.members.isolated("n1"):
        cluster.ok("POST", "/v1/secrets/key/versions", b"third")
        wait_until(is_named, "status names the node")
        wait_until(lambda: cluster.node("n1")["state"] != "ready", "the mark is stored")
        assert cluster.node("n1")["state"] == "unresponsive"
        (task,) = cluster.ok("GET", "/v1/services/pay/tasks")["tasks"]
        assert (task["node_state"], task["state"]) == ("unresponsive", "node_unresponsive")
        assert cluster.ok("GET", "/v1/services/pay")["tasks_failing"] == 1
    wait_until(lambda: not is_named(), "the finding ends")
    wait_until(lambda: cluster.node("n1")["state"] == "ready", "the node is ready again")
    large.await_file(agent, "pay", "key", b"third")
