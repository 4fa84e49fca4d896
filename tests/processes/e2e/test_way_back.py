"""What root of a manager's machine does when no operator gets in: the same commands, over the admin
socket, without a context."""

import json
from collections.abc import Iterator

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until
from tests.harness.security.attacker import enrol_operator

pytestmark = pytest.mark.threat("T-73")


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    with running_cluster(agents=2) as running:
        for name in ("by-itself", "by-hand"):
            running.create_secret(name, b"old")
        running.ok(
            "PUT", "/v1/secrets/by-itself/schedule", {"every_s": 86_400, "generator": "password"}
        )
        running.create_service("wide", 23_001, "by-itself", "by-hand", replicas=2)
        yield running


@pytest.fixture
def root(cluster: RunningCluster) -> CommandLine:
    """Return a shell that has never seen the cluster."""
    return CommandLine(cluster.base / "root")


def test_a_node_is_evicted_with_what_it_held(cluster: RunningCluster, root: CommandLine) -> None:
    way = ("--admin-socket", str(cluster.managers[0].admin_socket))
    assert root.ok("node", "ls", "-q", *way).split() == ["n1", "n2"]
    report = json.loads(root.ok("node", "evict", "n1", "--rotate", "--format", "json", *way))
    assert {row["secret"]: row["outcome"] for row in report["secrets"]} == {
        "by-itself": "rotating",
        "by-hand": "must be rotated",
    }
    assert report["exposure"]["held"] == 0, "its agent wiped"
    assert cluster.agents[0].read("wide", "by-itself") is None
    wait_until(
        lambda: cluster.agents[1].read("wide", "by-itself") not in {None, b"old"}, "it is rotated"
    )
    entries = cluster.ok("GET", "/v1/audit?caller=local-root&order=newest")["entries"]
    assert {"node.remove", "secret.mark-exposed", "secret.rotate"} <= {
        entry["action"] for entry in entries
    }


def test_an_operator_is_removed_and_another_let_in(
    cluster: RunningCluster, root: CommandLine
) -> None:
    eve = enrol_operator(cluster, "eve", "auditor")
    way = ("--admin-socket", str(cluster.managers[0].admin_socket))
    assert cluster.call("GET", "/v1/operators", credential=eve).status == 200
    assert root.ok("operator", "rm", "eve", *way) == "operator eve removed\n"
    assert cluster.call("GET", "/v1/operators", credential=eve).status == 401
    token = root.ok("operator", "add", "bob", "--role", "admin", *way)
    join = cluster.managers[0].join
    root.ok("operator", "enrol", "--manager", join, stdin=token.encode())
    assert "bob" in root.ok("operator", "ls", "-q")
    assert "operator.remove" in root.ok("audit", "query", "--caller", "local-root", *way)


def test_what_the_way_back_is_not_for_is_refused(
    cluster: RunningCluster, root: CommandLine
) -> None:
    manager = cluster.managers[0]
    assert manager.admin("PATCH", "/v1/nodes/n2", {"availability": "drain"}).status == 403
    assert manager.admin("GET", "/v1/secrets").status == 404
    said = root.refused(5, "node", "evict", "n2", "--admin-socket", "/no/such.sock")
    assert "no manager answers on /no/such.sock" in said
