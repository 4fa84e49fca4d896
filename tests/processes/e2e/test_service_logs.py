"""Run the commands of docs/how-to/troubleshoot.md#logs with a real manager, agent and program."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import (
    SCRIPTS,
    AgentProcess,
    Process,
    RunningCluster,
    running_cluster,
    wait_until,
)

UID = "23901"
PROGRAM = """
echo "listening on 8080"
echo "login with $(cat /run/secrets/db) failed" >&2
while :; do [ -e {go} ] && echo went; sleep 0.2; done
"""


def fetch_logs(admin: CommandLine) -> list[dict[str, str]]:
    """Run `strongroom service logs web`, and return each log line as a parsed JSON object."""
    output = admin.ok("service", "logs", "web", "--format", "json")
    return [json.loads(line) for line in output.splitlines()]


@contextmanager
def run_program(admin: CommandLine, agent: AgentProcess) -> Iterator[Process]:
    """Run the shell script `PROGRAM` as the service `web`, under `strongroom-agent exec`.

    Yield the process, and stop it when the block ends.
    """
    go = agent.run_dir.parent / "go"
    command = [str(SCRIPTS / "strongroom-agent"), "exec", "--service", "web"]
    command += ["--run-dir", str(agent.run_dir), "--"]
    command += ["sh", "-c", PROGRAM.format(go=go)]
    process = Process("web", command, admin.home / "web.log", admin.env)
    process.start()
    try:
        yield process
    finally:
        process.stop()


@pytest.fixture
def cluster() -> Iterator[RunningCluster]:
    with running_cluster() as running:
        yield running


def test_service_logs_command_shows_program_output_with_secrets_redacted(cluster: RunningCluster):
    """The log must still be available and redacted after the agent crashes. That is possible
    because a separate process, not the agent, stores the program's output.
    """
    admin, agent = open_admin_shell(cluster), cluster.add_agent(name="w1")
    admin.ok("secret", "create", "db", stdin=b"hunter22")
    admin.ok("service", "create", "web", "--secret", "db", "--uid", UID)
    refused = admin.refused(1, "service", "logs", "web")
    assert "keeps no log" in refused
    assert admin.ok("service", "update", "web", "--logs").startswith("settings v2 on 1 of 1 node")
    with run_program(admin, agent) as process:
        wait_until(lambda: "login with hunter22" in process.text(), "it goes where exec prints")
        wait_until(lambda: len(fetch_logs(admin)) == 2, "both lines are kept")
        by_stream = {line["stream"]: line["text"] for line in fetch_logs(admin)}
        assert by_stream == {
            "stdout": "listening on 8080",
            "stderr": "login with [redacted] failed",
        }
        admin.ok("secret", "rotate", "db", stdin=b"another-value")
        agent.kill()
        agent.start()
        wait_until(lambda: len(fetch_logs(admin)) == 2, "the new agent asks the same keeper")
        assert "hunter22" not in json.dumps(fetch_logs(admin))
        done = admin.run("service", "logs", "web", "--tail", "20", "--timestamps")
        assert "web@w1 | listening on 8080\n" in done.stdout
        assert "web@w1 | login with [redacted] failed\n" in done.stderr
        follower = admin.start("service", "logs", "web", "--follow")
        try:
            wait_until(lambda: "listening" in follower.text(), "it begins with what is there")
            (agent.run_dir.parent / "go").touch()
            wait_until(lambda: "web@w1 | went" in follower.text(), "it goes on")
        finally:
            follower.stop()
    wait_until(lambda: fetch_logs(admin) == [], "the log ends with the program")
    assert admin.run("service", "update", "web", "--no-logs").code == 0
    assert "keeps no log" in admin.refused(1, "service", "logs", "web")
