"""If no operator has access, root can run recovery commands on a manager's admin socket."""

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
    """A shell without operator credentials, like that of root on a manager's machine."""
    return CommandLine(cluster.base / "root")


def test_admin_socket_can_evict_a_node_and_rotate_its_secrets(
    cluster: RunningCluster, root: CommandLine
) -> None:
    as_root = ("--admin-socket", str(cluster.managers[0].admin_socket))
    assert root.ok("node", "ls", "-q", *as_root).split() == ["n1", "n2"]
    report = json.loads(root.ok("node", "evict", "n1", "--rotate", "--format", "json", *as_root))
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


def test_admin_socket_can_remove_and_add_operators(
    cluster: RunningCluster, root: CommandLine
) -> None:
    eve = enrol_operator(cluster, "eve", "auditor")
    as_root = ("--admin-socket", str(cluster.managers[0].admin_socket))
    assert cluster.call("GET", "/v1/operators", credential=eve).status == 200
    assert root.ok("operator", "rm", "eve", *as_root) == "operator eve removed\n"
    assert cluster.call("GET", "/v1/operators", credential=eve).status == 401
    token = root.ok("operator", "add", "bob", "--role", "admin", *as_root)
    join = cluster.managers[0].join
    root.ok("operator", "enrol", "--manager", join, stdin=token.encode())
    assert "bob" in root.ok("operator", "ls", "-q")
    assert "operator.remove" in root.ok("audit", "query", "--caller", "local-root", *as_root)


def test_admin_socket_refuses_to_drain_nodes_or_list_secrets(
    cluster: RunningCluster, root: CommandLine
) -> None:
    manager = cluster.managers[0]
    assert manager.admin("PATCH", "/v1/nodes/n2", {"availability": "drain"}).status == 403
    assert manager.admin("GET", "/v1/secrets").status == 404
    error = root.refused(5, "node", "evict", "n2", "--admin-socket", "/no/such.sock")
    assert "no manager answers on /no/such.sock" in error
