"""A request id can be traced from the command through the audit to the agents' logs."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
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


def read_log(process: ManagerProcess | AgentProcess) -> list[dict[str, Any]]:
    return [json.loads(line) for line in process.text().splitlines() if line.startswith("{")]


def find_applied_events(agent: AgentProcess, request_id: str) -> list[dict[str, Any]]:
    """Return the agent's `assignments.applied` log events that carry the request id."""
    done = [line for line in read_log(agent) if line["event"] == "assignments.applied"]
    return [line for line in done if request_id in line["request_ids"]]


def wait_for_applied_event(agent: AgentProcess, request_id: str) -> dict[str, Any]:
    """Wait until the agent logs that it applied the change with `request_id`; return that log
    event.
    """
    wait_until(lambda: find_applied_events(agent, request_id), "the agent tells of the request")
    (line,) = find_applied_events(agent, request_id)
    return line


def run_for_request_id(
    manager: ManagerProcess, shell: CommandLine, *words: str, stdin: bytes = b""
) -> str:
    """Run a CLI command verbosely, and return the id of the request that it sent.

    The id must appear both in the command's output and in the manager's log.
    """
    before = len(read_log(manager))
    done = shell.run(*words, "-v", stdin=stdin)
    assert done.code == 0, done.stderr

    def find_request_ids() -> list[str]:
        new = [line for line in read_log(manager)[before:] if line["event"] == "request.answered"]
        return [str(line["request_id"]) for line in new if line["request_id"] in done.stderr]

    (request_id,) = wait_until(find_request_ids, "the manager's log has the request")
    return request_id


def query_audit(shell: CommandLine, request_id: str) -> list[dict[str, Any]]:
    shown = shell.ok("audit", "query", "--request-id", request_id, "--format", "json")
    return [json.loads(line) for line in shown.splitlines()]


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A running cluster with one manager and two agents."""
    with running_cluster(agents=2) as running:
        yield running


@pytest.fixture(scope="module")
def shell(cluster: RunningCluster) -> CommandLine:
    return open_admin_shell(cluster)


def test_request_id_of_a_command_appears_in_the_audit_and_the_agent_log(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    manager, agent = cluster.managers[0], cluster.agents[0]
    made = run_for_request_id(manager, shell, "secret", "create", "db", "-", stdin=b"first")
    web = ("service", "create", "web", "--secret", "db", "--uid", str(UID))
    placed = run_for_request_id(manager, shell, *web, "--constraint", f"node.name=={agent.name}")
    rotated = run_for_request_id(manager, shell, "secret", "rotate", "db", "-", stdin=b"second")
    assert agent.read("web", "db") == b"second", "the command waited for it"
    back = run_for_request_id(manager, shell, "secret", "rollback", "db")
    assert agent.read("web", "db") == b"first"
    for request_id, action, resource in (
        (made, "secret.create", "secret/db"),
        (placed, "service.create", "service/web"),
        (rotated, "secret.rotate", "secret/db"),
        (back, "secret.rollback", "secret/db"),
    ):
        (entry,) = query_audit(shell, request_id)
        assert entry["action"] == action
        assert entry["resource"] == resource
        line = wait_for_applied_event(agent, request_id)
        assert line["revision"] >= entry["position"]
        assert line["failed"] == []


def test_rotation_to_a_generated_value_keeps_one_request_id_through_all_steps(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    """A background job finishes the rotation that `secret rotate --generate` starts. If the job
    used a new request id, an operator could not trace the rotation through the audit and agent
    logs.
    """
    manager, agent = cluster.managers[0], cluster.agents[0]
    cluster.create_secret("made", b"first")
    cluster.create_service("mill", UID + 1, "made", constraints=[f"node.name=={agent.name}"])
    request_id = run_for_request_id(manager, shell, "secret", "rotate", "made", "--generate", "hex")
    assert agent.read("mill", "made") not in {None, b"first"}
    line = wait_for_applied_event(agent, request_id)
    actions = [entry["action"] for entry in query_audit(shell, request_id)]
    assert actions[0] == "secret.rotate"
    assert set(actions[1:]) == {"rotation.step"}
    assert line["failed"] == []


def test_each_node_logs_the_request_id_of_a_rotation_when_the_rollout_reaches_the_node(
    cluster: RunningCluster, shell: CommandLine
) -> None:
    cluster.create_secret("held", b"first")
    create = ("service", "create", "app", "--secret", "held", "--global", "--uid", str(UID + 2))
    shell.ok(*create, *GROUPS)
    request_id = run_for_request_id(
        cluster.managers[0], shell, "secret", "rotate", "held", "-", stdin=b"second"
    )
    canary, released = sorted(
        wait_for_applied_event(agent, request_id)["revision"] for agent in cluster.agents
    )
    entries = shell.ok("audit", "query", "--action", "secret.issue", "--format", "json")
    issued = [json.loads(line) for line in entries.splitlines()]
    secret = cluster.ok("GET", "/v1/secrets/held")["id"]
    at = sorted(entry["position"] for entry in issued if entry["detail"] == f"{secret}/2")
    assert len(at) == 2, "each node's receipt"
    assert at[0] <= canary < at[1] <= released
