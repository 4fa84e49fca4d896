"""Rotate a third-party API's credential through a real hook, while managers are killed.

An application keeps calling the API with the credential in its file, and no call may fail.
"""

import contextlib
import http.client
import json
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.harness.clusters.engines import DEFAULT_ENGINE
from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    empty_cluster,
    wait_until,
)
from tests.harness.host.processes import read_environments_and_command_lines
from tests.harness.security.leaks import list_encodings
from tests.processes.e2e.credential_issuer import CredentialIssuer


class Application(threading.Thread):
    """A thread that imitates an application by calling a sample HTTP API in a loop.

    It rereads its API key from a secret file for each call, and records the HTTP status codes.
    """

    def __init__(self, file: Path, port: int) -> None:
        super().__init__()
        self.file = file
        self.port = port
        self.stopped = threading.Event()
        self.statuses: set[int] = set()
        self.calls = 0

    def run(self) -> None:
        while not self.stopped.wait(0.02):
            connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=10)
            bearer = self.file.read_text()
            connection.request("POST", "/", headers={"Authorization": f"Bearer {bearer}"})
            self.statuses.add(connection.getresponse().status)
            self.calls += 1
            connection.close()


@contextlib.contextmanager
def run_cluster_with_hook(
    engine: str, managers: int
) -> Iterator[tuple[RunningCluster, CredentialIssuer]]:
    """Yield a cluster, and a sample external API whose key the cluster rotates through a hook.

    Meanwhile, a client keeps calling that API with the key that its node has. On exit, assert that
    none of those calls was refused.
    """
    with empty_cluster(engine) as cluster:
        party = CredentialIssuer(cluster.base)
        party.write_hook()
        cluster.manager_flags = ("--hook-directory", str(party.hooks))
        cluster.initialise(managers)
        agent = cluster.add_agent()
        with party.serve():
            first = cluster.base / "first"
            party.run_console("issue", str(first))
            cluster.create_secret("api-key", first.read_bytes())
            cluster.create_service("twitter", 20_003, "api-key")
            schedule = {"every_s": 86_400, "generator": "password", "hook": "party"}
            cluster.ok("PUT", "/v1/secrets/api-key/schedule", schedule)
            application = Application(agent.mount("twitter") / "api-key", party.port)
            application.start()
            try:
                yield cluster, party
            finally:
                application.stopped.set()
                application.join(30)
            assert application.statuses == {200}
            assert application.calls > 0


def fetch_rotation(cluster: RunningCluster) -> dict[str, Any]:
    found: dict[str, Any] = cluster.ok("GET", "/v1/secrets/api-key/rotation")["rotation"]
    return found


def _restart(cluster: RunningCluster, manager: ManagerProcess) -> None:
    manager.start()
    manager.unlock(cluster.unlock_key)


def test_rotation_repeats_each_hook_call_interrupted_by_a_manager_crash() -> None:
    with run_cluster_with_hook(DEFAULT_ENGINE, 1) as (cluster, party):
        (manager,) = cluster.managers
        for action in ("prepare", "confirm", "retire"):
            party.hold(action)
        operation = cluster.ok("POST", "/v1/secrets/api-key/rotation", {})["operation"]
        for action in ("prepare", "confirm", "retire"):
            expected_call = f"{operation} {action}"
            party.wait_for_call(expected_call)
            manager.kill()
            before = party.list_calls().count(expected_call)
            _restart(cluster, manager)
            party.wait_for_call(expected_call, before + 1)
            party.release(action)
        wait_until(lambda: fetch_rotation(cluster)["done"], "the rotation is over")
        assert fetch_rotation(cluster)["error"] == ""
        assert {call.split()[0] for call in party.list_calls()} == {operation}
        assert cluster.agents[0].read("twitter", "api-key") != (cluster.base / "first").read_bytes()
        usage = json.loads(party.run_console("usage"))
        assert usage["refused"] == 0
        assert len(usage["accepted"]) == 2


def test_another_manager_finishes_the_rotation_of_a_killed_manager() -> None:
    with run_cluster_with_hook("etcd", 3) as (cluster, party):
        party.hold("confirm")
        operation = cluster.ok("POST", "/v1/secrets/api-key/rotation", {})["operation"]
        expected_call = f"{operation} confirm"
        party.wait_for_call(expected_call)
        _wait_for_hook_parent(cluster).kill()
        party.wait_for_call(expected_call, 2)
        party.release("confirm")
        wait_until(lambda: fetch_rotation(cluster)["done"], "the rotation is over")
        assert fetch_rotation(cluster)["step"] == "done"
        assert json.loads(party.run_console("usage"))["refused"] == 0


def _wait_for_hook_parent(cluster: RunningCluster) -> ManagerProcess:
    """Wait until a rotation hook's process is running, and return the manager that started it."""
    return wait_until(lambda: _find_hook_parent(cluster), "a hook runs")


def _find_hook_parent(cluster: RunningCluster) -> ManagerProcess | None:
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError, ValueError):
            words = (entry / "cmdline").read_bytes().decode().split("\0")
            if words[:2] == ["/bin/sh", f"{cluster.base}/hooks/party"]:
                parent = int((entry / "stat").read_text().rpartition(")")[2].split()[1])
                return next(manager for manager in cluster.managers if manager.pid == parent)
    return None


@pytest.mark.threat("T-37")
def test_rotation_hook_gets_no_credential_in_its_arguments_or_environment() -> None:
    with run_cluster_with_hook(DEFAULT_ENGINE, 1) as (cluster, party):
        party.hold("confirm")
        operation = cluster.ok("POST", "/v1/secrets/api-key/rotation", {})["operation"]
        party.wait_for_call(f"{operation} confirm")
        value = cluster.agents[0].read("twitter", "api-key")
        assert value is not None
        shown = read_environments_and_command_lines()
        hook = f"{cluster.base}/hooks/party".encode()
        found = [text for text in (hook, *list_encodings(value)) if text in shown]
        assert found == [hook]
        assert value not in cluster.managers[0].log.read_bytes()
        party.release("confirm")
        wait_until(lambda: fetch_rotation(cluster)["done"], "the rotation is over")
