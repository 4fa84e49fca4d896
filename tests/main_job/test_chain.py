"""Real managers and agents deliver a secret to a service's tmpfs and rotate it in place.

Without the right to mount, the agents run as in `strongroom dev`.
"""

import shutil

import pytest

from tests.harness.clusters.running import running_cluster, wait_until


@pytest.mark.headline
def test_a_secret_reaches_its_service_and_is_rotated_in_place() -> None:
    with running_cluster(agents=1, needs_isolation=False) as cluster:
        (agent,) = cluster.agents
        cluster.create_secret("db-password", b"\x00first\xff")
        cluster.create_service("red", 20_001, "db-password")
        assert agent.read("red", "db-password") == b"\x00first\xff"
        before = (agent.mount("red")).stat().st_dev
        assert cluster.rotate("db-password", b"second") == 2
        assert agent.read("red", "db-password") == b"second"
        assert (agent.mount("red")).stat().st_dev == before
        (task,) = cluster.ok("GET", "/v1/services/red/tasks")["tasks"]
        (reference,) = task["references"]
        assert reference["version_desired"] == 2
        assert reference["version_mounted"] == 2


@pytest.mark.headline
def test_three_managers_still_rotate_a_secret_after_their_leader_is_killed() -> None:
    with running_cluster(managers=3, engine="etcd", agents=2, needs_isolation=False) as cluster:
        cluster.create_secret("credential", b"one")
        cluster.create_service("twitter", 20_003, "credential", replicas=2)
        leader = cluster.leader()
        leader.kill()
        assert all(agent.read("twitter", "credential") == b"one" for agent in cluster.agents)
        cluster.rotate("credential", b"two")
        assert all(agent.read("twitter", "credential") == b"two" for agent in cluster.agents)
        leader.start()
        assert leader.state() == "locked"
        leader.unlock(cluster.unlock_key)
        wait_until(
            lambda: cluster.call("GET", "/v1/status", managers=[leader]).status == 200,
            "the restarted manager serves",
        )


@pytest.mark.parametrize("engine", ["sqlite", "etcd"])
def test_unlock_fails_if_the_storage_engines_data_was_deleted(engine: str) -> None:
    with running_cluster(engine=engine) as cluster:
        (manager,) = cluster.managers
        manager.kill()
        data = manager.base / "data" / "engine"
        shutil.rmtree(data)
        manager.start()
        last = manager.admin_steps("/admin/unlock", {"unlock_key": cluster.unlock_key})[-1]
        assert last["error"]["code"] == "integrity_error"
        assert manager.state() == "locked"
        assert not data.exists()
