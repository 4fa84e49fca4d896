"""Old audit entries are archived while the cluster runs, and the managers restart cleanly."""

import json

from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    wait_until,
)
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster


def _has_dropped_epoch(cluster: RunningCluster) -> bool:
    return any("keys.epoch_dropped" in manager.text() for manager in cluster.managers)


def _check_archives(cluster: RunningCluster) -> None:
    """Read the archived audit logs of all managers, and assert that they include an entry about the
    secret named `credential`.
    """
    found = []
    for manager in cluster.managers:
        for name in _list_archives(manager):
            done = _run_audit(manager, "export", "-", "--archive", name)
            found += [json.loads(line) for line in done.splitlines()]
    assert "secret/credential" in {entry["resource"] for entry in found}


def _list_archives(manager: ManagerProcess) -> list[str]:
    names = _run_audit(manager, "archives", "-q").split()
    assert names == sorted(path.name for path in manager.base.glob("data/audit/*.links"))
    return names


def _run_audit(manager: ManagerProcess, verb: str, *arguments: str) -> str:
    socket = ("--admin-socket", str(manager.admin_socket))
    return InProcessCommandLine(manager.base / "root").ok("audit", verb, *arguments, *socket)


def test_cluster_restarts_cleanly_after_old_audit_entries_are_archived() -> None:
    """Rotating the store's encryption key archives the audit entries that the old key encrypted."""
    with simulated_cluster(managers=3, agents=1) as cluster:
        cluster.create_secret("credential", b"one")
        cluster.create_service("twitter", 20_031, "credential")
        cluster.ok("POST", "/v1/keys/rotate")
        wait_until(lambda: _has_dropped_epoch(cluster), "the old epoch is destroyed", 90.0)
        _check_archives(cluster)
        assert cluster.ok("GET", "/v1/audit/verification")["whole"]
        cluster.rotate("credential", b"two")
        for manager in cluster.managers:
            manager.stop()
        for manager in cluster.managers:
            manager.start()
        cluster.unlock_all()
        for manager in cluster.managers:
            wait_until(
                lambda m=manager: m.admin("GET", "/admin/status").body["ready"],  # type: ignore[misc]  # mypy cannot infer it
                f"{manager.name} is ready",
            )
        cluster.rotate("credential", b"three")
        assert cluster.agents[0].read("twitter", "credential") == b"three"
        for manager in cluster.managers:
            assert manager.admin("GET", "/admin/status").body["ready"]
            assert "store.integrity" not in manager.text()
