"""A failing rollout is rolled back, although the manager that drives it is killed at every step."""

from typing import Any

from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)

# This health check blocks until the test allows it, so that a killed manager can restart first.
CHECK = """value=$(cat /run/secrets/credential)
until [ -e {allowed}/$value ]; do sleep 0.1; done
[ $value = good ]"""


def _count_takeovers(manager: ManagerProcess) -> int:
    """Return how often the manager has logged that it took over the cluster's background jobs."""
    return manager.text().count("duty.taken")


def test_rollout_rolls_back_despite_a_manager_failover_at_every_step() -> None:
    with running_cluster(managers=3, agents=2, engine="etcd") as cluster:
        allowed = cluster.base / "allowed"
        allowed.mkdir()
        command = ["/bin/sh", "-c", CHECK.format(allowed=allowed)]
        cluster.create_secret("credential", b"good")
        policy = {"canary": 1, "patience_s": 1200.0, "on_failure": "rollback"}
        health = {"command": command, "timeout_s": 300.0, "retries": 1}
        cluster.create_service(
            "app", 22_401, "credential", replicas=2, health=health, update=policy
        )
        counts = {manager.name: _count_takeovers(manager) for manager in cluster.managers}
        (holder,) = [manager for manager in cluster.managers if counts[manager.name]]
        rollout = cluster.ok("POST", "/v1/secrets/credential/versions", b"bad")["rollout"]
        seen = [cluster.ok("GET", f"/v1/rollouts/{rollout}")]
        killed = set()
        while not seen[-1]["done"]:
            killed.add(holder.name)
            holder.kill()
            holder = _wait_for_new_holder(cluster, counts)
            for manager in cluster.managers:
                if not manager.running:
                    manager.start()
            cluster.unlock_all()
            judged = "good" if seen[-1]["state"] == "rolling_back" else "bad"
            (allowed / judged).touch()
            seen.append(_wait_for_next_step(cluster, rollout, seen[-1]["step"]))
        assert seen[-1]["state"] == "rolled_back", seen[-1]
        assert len(killed) > 1
        assert [agent.read("app", "credential") for agent in cluster.agents] == [b"good"] * 2
        where = cluster.ok("GET", "/v1/secrets/credential/where")["receipts"]
        assert len({receipt["node"] for receipt in where if receipt["version"] == 2}) == 1


def _wait_for_next_step(cluster: RunningCluster, rollout: str, step: int) -> dict[str, Any]:
    """Wait until the rollout has moved on from step number `step`, and return its new status."""

    def fetch_if_advanced() -> dict[str, Any] | None:
        shown = cluster.ok("GET", f"/v1/rollouts/{rollout}")
        return shown if shown["step"] != step else None

    return wait_until(fetch_if_advanced, "the next holder takes the next step")


def _wait_for_new_holder(cluster: RunningCluster, counts: dict[str, int]) -> ManagerProcess:
    """Wait until a manager takes over the background jobs, and return that manager.

    `counts` has the number of takeovers by each manager so far, and is updated.
    """

    def find_new_holder() -> ManagerProcess | None:
        for manager in cluster.managers:
            if manager.running and _count_takeovers(manager) > counts[manager.name]:
                return manager
        return None

    holder = wait_until(find_new_holder, "another manager takes the duty up")
    counts.update({manager.name: _count_takeovers(manager) for manager in cluster.managers})
    return holder
