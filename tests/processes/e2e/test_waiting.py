"""A command waits until its change has reached the nodes, and names those that did not respond."""

import json
import re
from collections.abc import Iterator

import pytest

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import RunningCluster, running_cluster, wait_until


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A cluster with one manager, and two agents that both run the service `wide`."""
    with running_cluster(agents=2) as running:
        running.create_secret("credential", b"1")
        running.create_service("wide", 22_001, "credential", replicas=2)
        yield running


@pytest.fixture(scope="module")
def shell(cluster: RunningCluster) -> CommandLine:
    return open_admin_shell(cluster)


def test_rotate_returns_only_when_every_node_has_the_new_value(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    for number in range(2, 7):
        value = f"value {number}".encode()
        output = shell.ok("secret", "rotate", "credential", "-", stdin=value)
        assert [agent.read("wide", "credential") for agent in cluster.agents] == [value, value]
        assert output.startswith(f"version {number} on 2 of 2 nodes in ")


def test_timed_out_rotate_command_reports_the_unresponsive_node_and_does_not_roll_back(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    stopped, other = cluster.agents
    stopped.pause()
    try:
        done = shell.run("secret", "rotate", "credential", "--timeout", "1s", stdin=b"while away")
        assert done.code == 4
        assert stopped.name in done.stderr
        assert other.name not in re.findall(r"\w+", done.stderr)
        assert "the change stays" in done.stderr
        assert other.read("wide", "credential") == b"while away"
        done = shell.run(
            "secret", "rotate", "credential", "--timeout", "500ms", "--format", "json",
            stdin=b"again",
        )  # fmt: skip
        assert done.code == 4
        progress = json.loads(done.stdout)["progress"]
        assert progress["done"] is False
        states = {target["node"]: target["state"] for target in progress["targets"]}
        assert states[stopped.name] != "done"
        assert states[other.name] == "done"
        detached = shell.run("secret", "rotate", "credential", "--detach", stdin=b"detached")
        assert detached.code == 0
        assert "not waiting" in detached.stdout
    finally:
        stopped.resume()
    wait_until(
        lambda: stopped.read("wide", "credential") == b"detached", "the stopped node follows"
    )
    wait_until(
        lambda: all(
            reference["version_desired"] == reference["version_mounted"]
            for task in cluster.ok("GET", "/v1/services/wide/tasks")["tasks"]
            for reference in task["references"]
        ),
        "service ps agrees",
    )


def test_service_is_still_created_if_service_create_times_out_waiting_for_a_node(
    shell: CommandLine,
):
    error = shell.refused(
        4, "service", "create", "nowhere", "--secret", "credential",
        "--constraint", "node.labels.zone==moon", "--uid", "22002", "--timeout", "1s",
    )  # fmt: skip
    assert "its task waits for a node: no node satisfies node.labels.zone==moon" in error
    assert shell.json("service", "inspect", "nowhere")["name"] == "nowhere"
    shell.ok("node", "label", "n1", "--label-add", "zone=moon")
    wait_until(
        lambda: shell.json("service", "ps", "nowhere")[0]["references"][0]["version_mounted"],
        "the service is placed",
    )
