"""A removed service gains nothing when another team reuses its name on the same node.

Its queued commands must not run as the new service, and its surviving programs must not see the new
service's secrets.
"""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.clusters.running import (
    AgentProcess,
    Process,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.harness.components.node import PYTHON
from tests.harness.host.mounts import reachable_directory
from tests.harness.host.processes import list_children

RED_UID, BLUE_UID = 25_101, 25_102
OWN, OTHER = b"red-value-6f21", b"blue-value-91c4"


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A running cluster with one manager, which uses SQLite, and one agent."""
    with running_cluster(agents=1) as running:
        yield running


@pytest.fixture
def shared() -> Iterator[Path]:
    """A directory that every service may write to."""
    with reachable_directory() as directory:
        directory.chmod(0o777)
        yield directory


@pytest.mark.threat("T-57")
def test_reload_command_of_a_removed_service_cannot_run_in_a_new_service_of_the_same_name(
    cluster: RunningCluster, shared: Path
) -> None:
    """A removed service's on-change commands may still be queued when another team creates a
    service with the same name. If they ran as the new service, they could read that team's secrets.
    """
    (agent,) = cluster.agents
    took, goes_on = shared / "took", shared / "goes-on"
    script = (
        f"umask 0; {{ id -u; cat /run/secrets/*; echo; }} >> {took};"
        f" until test -e {goes_on}; do sleep 0.1; done"
    )
    cluster.create_secret("red-own", OWN)
    cluster.create_secret("blue-own", OTHER)
    cluster.create_service(
        "web", RED_UID, "red-own", update={"patience_s": 1.0},
        on_change={"command": ["/bin/sh", "-c", script], "timeout_s": 300.0},
    )  # fmt: skip
    for number in range(4):
        cluster.rotate("red-own", OWN + b"-%d" % number)
    wait_until(took.exists, "the first command runs, and others wait")
    assert find_supervisors(agent)
    cluster.ok("DELETE", "/v1/services/web")
    wait_until(lambda: not agent.mount("web").exists(), "red's service is gone")
    cluster.create_service("web", BLUE_UID, "blue-own")
    goes_on.touch()
    # Once a later command of another service has run, all earlier ones have left the queue.
    after = shared / "after"
    cluster.create_secret("next", b"1")
    cluster.create_service(
        "next", BLUE_UID + 1, "next", on_change={"command": ["/usr/bin/touch", str(after)]}
    )
    cluster.rotate("next", b"2")
    wait_until(after.exists, "commands run still")
    wait_until(lambda: not find_supervisors(agent), "red's commands have ended")
    assert str(BLUE_UID) not in took.read_text()
    assert OTHER not in took.read_bytes()


# This program keeps reading its files, its socket and a directory that it holds open. It ignores
# the SIGTERM that it gets when a new service takes over the name.
LINGERS = """
import json, os, signal, socket, time
signal.signal(signal.SIGTERM, signal.SIG_IGN)
held = os.open("/run/secrets", os.O_RDONLY)
def ask(request):
    client = socket.socket(socket.AF_UNIX)
    client.settimeout(5)
    client.connect("/run/strongroom/workload.sock")
    client.sendall(json.dumps({"v": 1, **request}).encode() + b"\\n")
    return client.makefile().read()
def tried(call, *arguments):
    try:
        return str(call(*arguments))
    except OSError as error:
        return type(error).__name__
while True:
    print(json.dumps({
        "value": tried(ask, {"op": "get", "name": "own"}),
        "list": tried(ask, {"op": "ls"}),
        "files": tried(os.listdir, "/run/secrets"),
        "held": tried(os.listdir, held),
        "runtime": tried(os.listdir, "/run/strongroom"),
    }), flush=True)
    time.sleep(0.05)
"""


@pytest.mark.threat("T-58")
def test_program_of_removed_service_cannot_read_secrets_of_new_service_with_same_name(
    cluster: RunningCluster,
) -> None:
    """The removed service's program keeps running. The test gives the new service the same uid, so
    that file permissions alone cannot keep that program out.
    """
    (agent,) = cluster.agents
    cluster.create_secret("lingers-red", OWN)
    cluster.create_secret("lingers-blue", OTHER)
    reference = {"target": "own"}
    cluster.create_service("site", RED_UID, references=[{"source": "lingers-red", **reference}])
    program = build_exec_process(cluster, agent, "site", LINGERS)
    program.start()
    try:
        wait_until(lambda: OWN.decode() in program.text(), "red's program has its value")
        cluster.ok("DELETE", "/v1/services/site")
        wait_until(lambda: not agent.mount("site").exists(), "red's service is gone")
        cluster.create_service(
            "site", RED_UID, references=[{"source": "lingers-blue", **reference}]
        )
        second = build_exec_process(cluster, agent, "site", LINGERS)
        second.start()
        try:
            wait_until(lambda: OTHER.decode() in second.text(), "the control: blue's has its value")
        finally:
            second.kill()
        seen = len(program.text().splitlines())
        wait_until(lambda: len(program.text().splitlines()) > seen + 2, "red's goes on")
        last = json.loads([line for line in program.text().splitlines() if line[:1] == "{"][-2])
        assert last == {
            "value": "FileNotFoundError", "list": "FileNotFoundError",
            "files": "[]", "held": "[]", "runtime": "[]",
        }  # fmt: skip
        assert OTHER.decode() not in program.text()
    finally:
        program.kill()


def build_exec_process(
    cluster: RunningCluster, agent: AgentProcess, service: str, script: str
) -> Process:
    """Return a process, not yet started, that runs `script` through `strongroom-agent exec`."""
    argv = [agent.argv[0], "exec", "--service", service, "--run-dir", str(agent.run_dir), "--"]
    log = cluster.base / f"{service}-{len(list(cluster.base.glob('*.log')))}.log"
    return Process(service, [*argv, PYTHON, "-I", "-c", script], log, cluster.env)


def find_supervisors(agent: AgentProcess) -> list[int]:
    """Return the pids of the processes that are running service commands for the agent.

    The agent starts them through a fork server, so they are its grandchildren.
    """
    return [pid for server in list_children(agent.pid) for pid in list_children(server)]
