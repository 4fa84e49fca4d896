"""Evicting a compromised node wipes its files and marks its secrets for rotation."""

import json
from collections.abc import Iterator

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import RunningCluster
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster


@pytest.fixture
def cluster() -> Iterator[RunningCluster]:
    """Yield a simulated cluster with two nodes and three secrets.

    The service `wide` uses the secret `credential` on both nodes. The service `narrow` uses the
    secret `key` on node n1 only. No service uses the third secret.
    """
    with simulated_cluster(agents=2) as running:
        for name in ("credential", "key", "unused"):
            running.create_secret(name, name.encode())
        running.create_service("wide", 23_001, "credential", replicas=2)
        running.create_service("narrow", 23_002, "key", constraints=["node.name==n1"])
        yield running


def test_evict_wipes_the_node_and_marks_its_secrets_for_rotation(cluster: RunningCluster) -> None:
    shell = open_admin_shell(cluster, InProcessCommandLine)

    where = json.loads(shell.ok("secret", "where", "credential", "--format", "json"))
    assert {(row["node"], row["service"], row["version"]) for row in where["receipts"]} == {
        ("n1", "wide", 1),
        ("n2", "wide", 1),
    }
    assert all(row["acked_at"] and row["held"] for row in where["receipts"])
    exposure = json.loads(shell.ok("node", "exposure", "n1", "--format", "json"))
    assert [row["secret"] for row in exposure["receipts"]] == ["credential", "key"]
    assert exposure["live"] == 2
    assert exposure["held"] == 2

    output = shell.ok("node", "evict", "n1", "--rotate")
    assert "its agent reported that it wiped all files" in output
    assert "\n2 secrets must be rotated\n" in output
    stolen, other = cluster.agents
    assert stolen.read("wide", "credential") is None
    assert other.read("wide", "credential") == b"credential"
    done = shell.run("secret", "ls")
    assert "secrets credential, key must be rotated: node n1 was evicted" in done.stderr
    assert "unused" not in done.stderr
    assert "secret key must be rotated: node n1 was evicted; see" in shell.ok("status")

    shell.ok("secret", "rotate", "credential", "-", stdin=b"fresh")
    assert other.read("wide", "credential") == b"fresh"
    again = json.loads(shell.ok("node", "evict", "n1", "--rotate", "--format", "json"))
    outcomes = {row["secret"]: row["outcome"] for row in again["secrets"]}
    assert outcomes == {"credential": "nothing to do", "key": "must be rotated"}
    exposure = json.loads(shell.ok("node", "exposure", "n1", "--format", "json"))
    assert exposure["state"] == "evicted"
    assert exposure["held"] == 0
    assert exposure["versions"] == 2
    assert [row["live"] for row in exposure["receipts"] if row["secret"] == "key"] == [True]
