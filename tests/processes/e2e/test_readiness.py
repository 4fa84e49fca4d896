"""Check the readiness and metrics of real managers that are locked, healthy, or unable to write."""

import contextlib
import json
import os
import re
import signal
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from typing import Final

import pytest

from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    empty_cluster,
    running_cluster,
    wait_until,
)
from tests.harness.host.processes import list_children
from tests.harness.network.ports import find_free_ports

DISK_MB: Final = 24
NO_RECORD: Final = "the record cannot be written"


class MonitoringClient:
    """A client for a manager's health, readiness and metrics endpoints on loopback."""

    def __init__(self, port: int) -> None:
        self._port = port

    def get(self, path: str) -> tuple[int, str]:
        """Send a GET request, and return the response's status and body."""
        try:
            with urllib.request.urlopen(
                f"http://127.0.0.1:{self._port}{path}", timeout=10
            ) as reply:
                return reply.status, reply.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()

    def fetch_metric(self, name: str) -> float | None:
        """Return a metric's value, or None if the manager does not export it."""
        found = re.search(rf"^{re.escape(name)} (\S+)$", self.get("/metrics")[1], re.MULTILINE)
        return float(found[1]) if found else None

    def why_not_ready(self) -> str | None:
        """Return why the manager is not ready, or None if it is."""
        status, body = self.get("/readyz")
        monitoring = json.loads(body)
        assert monitoring["ready"] is (status == 200)
        return None if monitoring["ready"] else str(monitoring["reason"])

    def is_ready(self) -> bool:
        """Return whether the manager is ready."""
        return self.why_not_ready() is None


def move_to_small_disk(manager: ManagerProcess) -> Path:
    """Move a stopped manager's data onto a small tmpfs, and return the data directory."""
    data = manager.base / "data"
    content = subprocess.run(["tar", "-C", data, "-c", "."], check=True, capture_output=True)
    options = f"size={DISK_MB}m,mode=0700"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "tmpfs", data], check=True)
    subprocess.run(["tar", "-C", data, "-x"], check=True, input=content.stdout)
    return data


def fill_disk(directory: Path) -> Path:
    """Fill the directory's file system completely, and return the filler file."""
    filler = directory / "filler"
    with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while file.write(b"\0" * 65_536):
            pass
    return filler


@pytest.mark.needs_sqlite(reason="the log that etcd preallocates does not fit on the small disk")
@pytest.mark.needs_root
def test_manager_is_not_ready_while_locked_or_out_of_disk_space() -> None:
    with running_cluster() as cluster:
        (manager,) = cluster.managers
        manager.stop()
        (port,) = find_free_ports(1)
        manager.argv += ["--metrics-listen", f"127.0.0.1:{port}"]
        data = move_to_small_disk(manager)
        try:
            check_locked_serving_and_full(cluster, manager, MonitoringClient(port), data)
        finally:
            manager.stop()
            subprocess.run(["umount", data], check=True)


def check_locked_serving_and_full(
    cluster: RunningCluster, manager: ManagerProcess, monitoring: MonitoringClient, data: Path
) -> None:
    manager.start()
    assert monitoring.why_not_ready() == "the manager is locked"
    assert monitoring.fetch_metric('strongroom_manager_state{state="locked"}') == 1
    assert monitoring.fetch_metric("strongroom_ready") == 0
    assert monitoring.fetch_metric("strongroom_secrets") is None

    cluster.unlock_all()
    wait_until(lambda: monitoring.why_not_ready() is None, "it is ready")
    cluster.create_secret("credential", b"one")
    assert monitoring.fetch_metric("strongroom_ready") == 1
    assert monitoring.fetch_metric("strongroom_writable") == 1
    wait_until(
        lambda: monitoring.fetch_metric("strongroom_duty_holder") == 1, "it holds the duties"
    )

    filler = fill_disk(data)
    wait_until(lambda: monitoring.why_not_ready() is not None, "it is not ready with a full disk")
    assert str(monitoring.why_not_ready()).startswith(f"{NO_RECORD}: this manager's disk is full")
    assert monitoring.get("/healthz")[0] == 200
    assert cluster.call("POST", "/v1/secrets?name=more", b"more").status == 503
    assert "credential" in str(cluster.call("GET", "/v1/secrets").body)
    wait_until(lambda: "duty.given_up" in manager.text(), "it gives the duties up")

    filler.unlink()
    wait_until(lambda: monitoring.why_not_ready() is None, "it is ready again")
    cluster.create_secret("more", b"more")
    wait_until(
        lambda: monitoring.fetch_metric("strongroom_duty_holder") == 1, "it takes the duties again"
    )


def start_three_managers(cluster: RunningCluster) -> dict[str, MonitoringClient]:
    """Start three managers that serve metrics; return a monitoring client for each, by name."""
    monitoring = {}
    for port in find_free_ports(3):
        cluster.manager_flags = ("--metrics-listen", f"127.0.0.1:{port}")
        if cluster.managers:
            cluster.join_manager(cluster.add_manager())
        else:
            cluster.initialise()
        name = cluster.managers[-1].name
        monitoring[name] = MonitoringClient(port)
        wait_until(monitoring[name].is_ready, f"{name} is ready")
    return monitoring


def test_manager_without_a_quorum_is_not_ready_and_says_why() -> None:
    with empty_cluster("etcd") as cluster:
        monitoring = start_three_managers(cluster)["m1"]
        others = cluster.managers[1:]
        wait_until(lambda: monitoring.why_not_ready() is None, "all three are there")
        wait_until(
            lambda: monitoring.fetch_metric('strongroom_managers{state="ready"}') == 3,
            "all are seen",
        )
        wait_until(
            lambda: monitoring.fetch_metric("strongroom_duty_held") == 1, "the duties are held"
        )

        for manager in others:
            manager.kill()
        # A write that was in flight during the kills may briefly cause a different reason.
        reason = f"{NO_RECORD}: no quorum"
        wait_until(
            lambda: monitoring.why_not_ready() == reason, "it is not ready alone, and says why"
        )
        assert monitoring.get("/healthz")[0] == 200
        assert monitoring.fetch_metric("strongroom_writable") == 0
        assert monitoring.fetch_metric("strongroom_engine_has_leader") in {0, None}
        assert monitoring.fetch_metric("strongroom_sessions") == 0

        for manager in others:
            manager.start()
        cluster.unlock_all()
        wait_until(lambda: monitoring.why_not_ready() is None, "it is ready again")
        wait_until(
            lambda: monitoring.fetch_metric("strongroom_duty_held") == 1,
            "the duties are held again",
        )


def test_task_scheduling_moves_to_another_manager_if_etcd_hangs_on_the_scheduling_manager() -> None:
    with empty_cluster("etcd") as cluster:
        monitoring = start_three_managers(cluster)
        cluster.add_agent()
        name = str(wait_until(lambda: find_duty_holder(monitoring), "somebody holds the duties"))
        (holder,) = [manager for manager in cluster.managers if manager.name == name]
        others = {other: probe for other, probe in monitoring.items() if other != name}
        cluster.managers.sort(
            key=lambda manager: manager is holder
        )  # requests go to the others first
        (engine,) = list_children(holder.pid)

        os.kill(engine, signal.SIGSTOP)
        try:
            wait_until(
                lambda: not monitoring[name].is_ready(), "the holder says that it cannot write"
            )
            assert str(monitoring[name].why_not_ready()).startswith(NO_RECORD)
            wait_until(lambda: find_duty_holder(others), "another manager holds the duties")
            assert monitoring[name].fetch_metric("strongroom_duty_holder") != 1
            cluster.ok("POST", "/v1/services", {"name": "red", "uid": 20_001, "gid": 20_001})
            placed = "/v1/services/red/tasks"
            wait_until(lambda: cluster.ok("GET", placed)["tasks"], "the service is placed")
        finally:
            os.kill(engine, signal.SIGCONT)
        wait_until(monitoring[name].is_ready, "it is ready again")
        assert find_duty_holder(monitoring) in others, "the duties stay where they are"


def find_duty_holder(monitoring: dict[str, MonitoringClient]) -> str | None:
    """Return the name of the manager that runs the cluster's background jobs, if any."""
    found = [
        name
        for name, probe in monitoring.items()
        if probe.fetch_metric("strongroom_duty_holder") == 1
    ]
    assert len(found) <= 1, found
    return found[0] if found else None
