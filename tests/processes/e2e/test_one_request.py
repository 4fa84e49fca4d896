"""One request, followed from the command to the nodes that it reached."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.clusters.command_line import CommandLine, admin_shell
from tests.harness.clusters.running import (
    AgentProcess,
    ManagerProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)

UID = 20_001
GROUPS = (
    "--update-canary", "1", "--update-parallelism", "1", "--update-monitor", "1s",
    "--update-patience", "20m",
)  # fmt: skip


def lines(process: ManagerProcess | AgentProcess) -> list[dict[str, Any]]:
    return [json.loads(line) for line in process.text().splitlines() if line.startswith("{")]


def applied(agent: AgentProcess, request_id: str) -> list[dict[str, Any]]:
    """Return what the agent's log says was put in place for a request."""
    done = [line for line in lines(agent) if line["event"] == "assignments.applied"]
    return [line for line in done if request_id in line["request_ids"]]


def told(agent: AgentProcess, request_id: str) -> dict[str, Any]:
    """Return the one line of the agent's log that tells of a request."""
    wait_until(lambda: applied(agent, request_id), "the agent tells of the request")
    (line,) = applied(agent, request_id)
    return line


def followed(manager: ManagerProcess, shell: CommandLine, *words: str, stdin: bytes = b"") -> str:
    """Run a command with -v; return the id of its write, which it and the manager's log tell."""
    before = len(lines(manager))
    done = shell.run(*words, "-v", stdin=stdin)
    assert done.code == 0, done.stderr

    def answered() -> list[str]:
        new = [one for one in lines(manager)[before:] if one["event"] == "request.answered"]
        return [str(one["request_id"]) for one in new if one["request_id"] in done.stderr]

    (request_id,) = wait_until(answered, "the manager's log has the request")
    return request_id


def audited(shell: CommandLine, request_id: str) -> list[dict[str, Any]]:
    shown = shell.ok("audit", "query", "--request-id", request_id, "--format", "json")
    return [json.loads(line) for line in shown.splitlines()]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """One manager on SQLite and two agents."""
    with running_cluster(agents=2) as running:
        yield running


@pytest.fixture(scope="module")
def shell(cluster: RunningCluster) -> CommandLine:
    return admin_shell(cluster)


def test_request_id_leads_from_the_command_to_the_nodes_log(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    manager, agent = cluster.managers[0], cluster.agents[0]
    made = followed(manager, shell, "secret", "create", "db", "-", stdin=b"first")
    web = ("service", "create", "web", "--secret", "db", "--uid", str(UID))
    placed = followed(manager, shell, *web, "--constraint", f"node.name=={agent.name}")
    rotated = followed(manager, shell, "secret", "rotate", "db", "-", stdin=b"second")
    assert agent.read("web", "db") == b"second", "the command waited for it"
    back = followed(manager, shell, "secret", "rollback", "db")
    assert agent.read("web", "db") == b"first"
    for request_id, action, resource in (
        (made, "secret.create", "secret/db"),
        (placed, "service.create", "service/web"),
        (rotated, "secret.rotate", "secret/db"),
        (back, "secret.rollback", "secret/db"),
    ):
        (entry,) = audited(shell, request_id)
        assert entry["action"] == action
        assert entry["resource"] == resource
        line = told(agent, request_id)
        assert line["revision"] >= entry["position"]
        assert line["failed"] == []


def test_a_rotation_that_the_cluster_makes_is_one_request_everywhere(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    """Its version is made primary by the duty later on, in a transaction of its own."""
    manager, agent = cluster.managers[0], cluster.agents[0]
    cluster.create_secret("made", b"first")
    cluster.create_service("mill", UID + 1, "made", constraints=[f"node.name=={agent.name}"])
    asked = followed(manager, shell, "secret", "rotate", "made", "--generate", "hex")
    assert agent.read("mill", "made") not in {None, b"first"}
    line = told(agent, asked)
    actions = [entry["action"] for entry in audited(shell, asked)]
    assert actions[0] == "secret.rotate"
    assert set(actions[1:]) == {"rotation.step"}
    assert line["failed"] == []


def test_a_held_node_tells_of_the_request_when_it_is_released(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    """The node that waits tells of nothing before: it has nothing of the request."""
    cluster.create_secret("held", b"first")
    create = ("service", "create", "app", "--secret", "held", "--global", "--uid", str(UID + 2))
    shell.ok(*create, *GROUPS)
    asked = followed(cluster.managers[0], shell, "secret", "rotate", "held", "-", stdin=b"second")
    canary, released = sorted(told(agent, asked)["revision"] for agent in cluster.agents)
    entries = shell.ok("audit", "query", "--action", "secret.issue", "--format", "json")
    issued = [json.loads(line) for line in entries.splitlines()]
    secret = cluster.ok("GET", "/v1/secrets/held")["id"]
    at = sorted(one["position"] for one in issued if one["detail"] == f"{secret}/2")
    assert len(at) == 2, "each node's receipt"
    assert at[0] <= canary < at[1] <= released
