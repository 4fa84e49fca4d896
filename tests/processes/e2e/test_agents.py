"""Test real agents: restarts, reboots, `exec`, notifications and health checks."""

import json
import stat
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from strongroom.agent.cli import zipapp
from tests.harness.clusters.running import (
    AgentProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.harness.host.processes import find_sleeps
from tests.processes.e2e.reading_service import PYTHON, Service


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A running cluster with one manager and one agent."""
    with running_cluster(agents=1) as running:
        yield running


@pytest.fixture
def agent(cluster: RunningCluster) -> AgentProcess:
    """The cluster's agent, restarted if an earlier test left it stopped."""
    (agent,) = cluster.agents
    if not agent.running:
        agent.start()
    return agent


@contextmanager
def _run_service(
    cluster: RunningCluster, agent: AgentProcess, name: str, file: str
) -> Iterator[Service]:
    service = Service(cluster, agent, name, file)
    service.start()
    try:
        wait_until(service.lines, f"{name} runs")
        yield service
    finally:
        service.stop()


def test_program_keeps_reading_its_secret_while_agent_is_killed_and_restarted(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    cluster.create_secret("steady", b"one")
    cluster.create_service("steady", 24_001, "steady")
    with _run_service(cluster, agent, "steady", "steady") as service:
        device = agent.mount("steady").stat().st_dev
        agent.kill()
        seen = len(service.lines())
        wait_until(lambda: len(service.lines()) > seen + 5, "it reads on without an agent")
        agent.start()
        wait_until(lambda: cluster.node(agent.name)["state"] == "ready", "the agent is back")
        cluster.rotate("steady", b"two")
        wait_until(lambda: service.values()[-1] == "two", "the service reads the new value")
        assert service.values() == ["one", "two"]
        assert len({pid for pid, *_ in service.lines()}) == 1
        assert {uid for _, uid, *_ in service.lines()} == {"24001"}
        assert agent.mount("steady").stat().st_dev == device


def test_agent_mounts_secrets_again_after_a_reboot(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    cluster.create_secret("booted", b"value")
    cluster.create_service("booted", 24_010, "booted")
    agent.lose_power()
    assert agent.read("booted", "booted") is None
    agent.start()
    wait_until(lambda: agent.read("booted", "booted") == b"value", "it is mounted again")


def test_restarted_agent_applies_the_changes_that_it_missed(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    cluster.create_secret("awaited", b"one")
    cluster.create_service("awaited", 24_020, "awaited")
    cluster.create_service("dropped", 24_021, "awaited")
    agent.kill()
    rotated = cluster.ok("POST", "/v1/secrets/awaited/versions", b"two")
    cluster.ok("DELETE", "/v1/services/dropped")
    draft = {
        "name": "added", "uid": 24_022, "gid": 24_022,
        "references": [{"source": "awaited"}], "constraints": [f"node.name=={agent.name}"],
    }  # fmt: skip
    cluster.ok("POST", "/v1/services", draft)
    assert agent.read("awaited", "awaited") == b"one"
    agent.start()
    cluster.wait_rollout(rotated["rollout"])
    wait_until(lambda: agent.read("added", "awaited") == b"two", "the new service is mounted")
    wait_until(lambda: agent.read("dropped", "awaited") is None, "the removed one is gone")
    assert agent.read("awaited", "awaited") == b"two"


def test_exec_runs_unprivileged_and_sees_only_its_own_secrets(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    cluster.create_secret("mine", b"\x00mine\xff")
    cluster.create_secret("theirs", b"theirs")
    cluster.create_service("reads", 24_030, "mine")
    cluster.create_service("other", 24_031, "theirs")
    archive = cluster.base / "strongroom-agent.pyz"
    zipapp.build(archive)
    archive.chmod(0o755)

    def run_as_service(*words: str) -> tuple[int, bytes, bytes]:
        done = subprocess.run(
            [
                agent.argv[0], "exec", "--service", "reads",
                "--run-dir", str(agent.run_dir), "--", *words,
            ],
            capture_output=True, env=cluster.env, cwd="/", timeout=60, check=False,
        )  # fmt: skip
        return done.returncode, done.stdout, done.stderr

    command = (PYTHON, "-I", str(archive))
    assert run_as_service("/bin/cat", "/run/secrets/mine")[:2] == (0, b"\x00mine\xff")
    assert run_as_service(*command, "get", "mine") == (0, b"\x00mine\xff", b"")
    code, listed, _ = run_as_service(*command, "ls", "-q")
    assert code == 0
    assert listed == b"mine\n"
    code, value, errors = run_as_service(*command, "get", "theirs")
    assert code != 0
    assert value == b""
    assert errors
    assert run_as_service("/bin/ls", "/run/secrets")[1].split() == [b"mine"]
    assert run_as_service("/usr/bin/id", "-u")[1] == b"24030\n"
    assert run_as_service("/bin/sh", "-c", "exit 7")[0] == 7
    kept = run_as_service("/bin/grep", "-E", "^(NoNewPrivs|CapEff|Seccomp):", "/proc/self/status")[
        1
    ]
    facts = dict(line.split(":\t") for line in kept.decode().splitlines())
    assert facts["NoNewPrivs"] == "1"
    assert int(facts["CapEff"], 16) == 0


def test_program_is_signalled_once_for_each_rotation_of_its_secret(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    cluster.create_secret("signalled", b"one")
    cluster.create_service("told", 24_040, "signalled", on_change={"signal": "HUP"})
    with _run_service(cluster, agent, "told", "signalled") as service:
        cluster.rotate("signalled", b"two")
        wait_until(lambda: service.lines()[-1][2:] == ["1", "two"], "the signal arrived")
        cluster.rotate("signalled", b"three")
        wait_until(lambda: service.lines()[-1][2:] == ["2", "three"], "the next one too")


def test_reload_command_runs_with_the_uid_of_its_service_and_a_timeout(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    place = cluster.base / "noted"
    place.mkdir()
    place.chmod(0o777 | stat.S_ISVTX)
    note = place / "note"
    script = (
        f"/usr/bin/id -u > {note}.new; /bin/cat /run/secrets/run-after >> {note}.new; "
        f"/bin/mv {note}.new {note}"
    )
    cluster.create_secret("run-after", b"one")
    on_change = {"command": ["/bin/sh", "-c", script]}
    cluster.create_service("noting", 24_050, "run-after", on_change=on_change)
    cluster.rotate("run-after", b"two")
    wait_until(lambda: note.exists() and note.read_bytes() == b"24050\ntwo", "the command ran")

    pid_file = place / "pid"
    hang = f"echo started > {pid_file}; exec /bin/sleep 1000"
    cluster.create_service(
        "hanging", 24_051, "run-after",
        on_change={"command": ["/bin/sh", "-c", hang], "timeout_s": 3.0},
    )  # fmt: skip
    cluster.rotate("run-after", b"three")
    wait_until(pid_file.exists, "the command started")
    wait_until(lambda: "on_change.timed_out" in agent.text(), "it was ended")
    assert agent.read("hanging", "run-after") == b"three"
    wait_until(
        lambda: (
            cluster.ok("GET", "/v1/services/hanging/tasks")["tasks"][0]["error"]
            == "not notified of its files: the command timed out after 3 s"
        ),
        "operators are told",
    )
    findings = [finding["why"] for finding in cluster.ok("GET", "/v1/status")["findings"]]
    (named,) = [why for why in findings if "on-change failed: the command timed out" in why]
    assert "`strongroom service ps hanging`" in named


def test_failed_health_check_is_reported_even_after_an_agent_restart(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    script = "grep -q ^good- /run/secrets/judged || exit 3"
    health = {"command": ["/bin/sh", "-c", script], "interval_s": 0.5, "retries": 2}
    cluster.create_secret("judged", b"good-1")
    cluster.create_service("judges", 24_070, "judged", health=health)

    def fetch_health() -> tuple[object, ...]:
        (task,) = cluster.ok("GET", "/v1/services/judges/tasks")["tasks"]
        (reference,) = task["references"]
        return reference["version_mounted"], task["health"], task["health_detail"]

    wait_until(lambda: fetch_health() == (1, "healthy", ""), "the first value is taken")
    cluster.ok("POST", "/v1/secrets/judged/versions", b"bad")
    wait_until(
        lambda: fetch_health() == (2, "unhealthy", "exit status 3"), "the bad one is refused"
    )
    agent.kill()
    failed = agent.text().count("health.failed")
    agent.start()
    wait_until(lambda: agent.text().count("health.failed") > failed, "a new agent checks anew")
    assert fetch_health() == (2, "unhealthy", "exit status 3")
    cluster.ok("POST", "/v1/secrets/judged/versions", b"good-3")
    wait_until(lambda: fetch_health() == (3, "healthy", ""), "the next one is taken")


def test_killing_the_agent_ends_a_running_health_check_but_not_the_services_program(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    health = {"command": ["/bin/sh", "-c", "exec sleep 1001"], "timeout_s": 300.0}
    cluster.create_secret("hung", b"value")
    cluster.create_service("hangs-on", 24_080, "hung")
    with _run_service(cluster, agent, "hangs-on", "hung") as service:
        draft = {"name": "hangs-on", "uid": 24_080, "gid": 24_080, "health": health}
        spec = {**draft, "references": [{"source": "hung"}]}
        cluster.ok("PUT", "/v1/services/hangs-on", {"spec": spec, "expected_spec_number": 1})
        wait_until(lambda: find_sleeps(24_080, 1001), "the check hangs")
        agent.kill()
        wait_until(lambda: not find_sleeps(24_080, 1001), "it went with the agent")
        seen = len(service.lines())
        wait_until(lambda: len(service.lines()) > seen, "the service runs on")


def test_a_stopped_agent_keeps_the_files_of_its_services(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    cluster.create_secret("kept", b"value")
    cluster.create_service("keeps", 24_060, "kept")
    assert agent.stop() == 0
    assert agent.read("keeps", "kept") == b"value"
    agent.start()
    wait_until(lambda: cluster.node(agent.name)["state"] == "ready", "the agent is back")
    assert agent.read("keeps", "kept") == b"value"


def test_agent_join_can_be_retried_after_it_fails_to_write_to_stdout(cluster: RunningCluster):
    """`strongroom-agent join` prints the node's id last. If printing fails, it exits with an error
    although the node has joined. A user who then repeats the command must not be refused.
    """
    token = cluster.ok("POST", "/v1/tokens", {"role": "worker"})["token"]
    argv = [
        cluster.agents[0].argv[0], "join", "--name", "unheard",
        "--data-dir", str(cluster.base / "unheard"), "--manager", cluster.managers[0].join,
    ]  # fmt: skip

    def join(shell: str) -> tuple[int, str, str]:
        done = subprocess.run(
            ["/bin/sh", "-c", f'exec "$@" {shell}', "sh", *argv],
            input=token, capture_output=True, text=True, env=cluster.env, check=False,
        )  # fmt: skip
        return done.returncode, done.stdout, done.stderr

    for closed, why in ((">/dev/full", ": No space left on device"), (">&-", " is closed")):
        code, out, err = join(closed)
        assert code == 1
        assert out == ""
        assert err.endswith(f"strongroom-agent: standard output{why}\n")
    code, out, err = join("")
    assert code == 0
    assert out == f"{cluster.node('unheard')['id']}\n"
    assert "strongroom-agent run" in err
    cluster.ok("DELETE", "/v1/nodes/unheard")


def test_stopping_a_manager_with_a_connected_agent_logs_no_exception(
    cluster: RunningCluster, agent: AgentProcess
) -> None:
    (manager,) = cluster.managers
    wait_until(lambda: "link.opened" in agent.text(), "the agent is connected")
    manager.stop()
    lines = manager.text().splitlines()
    manager.start()
    manager.unlock(cluster.unlock_key)
    assert all(json.loads(line)["event"] != "library.message" for line in lines)
