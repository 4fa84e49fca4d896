"""Test `manager rm` on a dead manager, on the leader, and where it would break the quorum."""

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.processes.e2e.writer import Writer

REMOVE = ("manager", "rm")


def enrol_admin(cluster: RunningCluster) -> CommandLine:
    """Enrol a new admin with a token, and return their shell."""
    shell = CommandLine(cluster.base / "shell")
    token = cluster.ok("POST", "/v1/operators", {"name": "ada", "role": "admin"})["token"]
    managers = [word for manager in cluster.managers for word in ("--manager", manager.join)]
    shell.ok("operator", "enrol", *managers, stdin=str(token).encode())
    return shell


def _fetch_manager_states(cluster: RunningCluster) -> dict[str, str]:
    managers = cluster.ok("GET", "/v1/managers")["managers"]
    return {str(manager["name"]): str(manager["state"]) for manager in managers}


def _start_replacement(cluster: RunningCluster, lost: ManagerProcess) -> ManagerProcess:
    """Start an empty manager with the name and the addresses of the lost manager."""
    fresh = ManagerProcess(lost.name, cluster.base / f"{lost.name}-again", lost.env, None)
    words = ["--data-dir", "--run-dir"]
    fresh.argv = [
        str(fresh.base / word.rpartition("/")[2]) if before in words else word
        for before, word in zip(["", *lost.argv], lost.argv, strict=False)
    ]
    fresh.api_port, fresh.join_port, fresh.peer_port = lost.api_port, lost.join_port, lost.peer_port
    cluster.managers[cluster.managers.index(lost)] = fresh
    fresh.start()
    return fresh


def test_cluster_keeps_accepting_writes_when_a_dead_manager_or_the_leader_is_removed() -> None:
    with running_cluster(managers=3, agents=1, engine="etcd") as cluster:
        shell = enrol_admin(cluster)
        lost = next(manager for manager in cluster.managers if manager is not cluster.leader())
        stays = [manager for manager in cluster.managers if manager is not lost]
        lost.kill()
        wait_until(
            lambda: _fetch_manager_states(cluster)[lost.name] == "down or locked",
            "its sign of life ends",
        )

        refused = shell.run(*REMOVE, stays[0].name)
        assert refused.code == 1
        assert "there would be 1 of 2 managers, and a majority takes 2" in refused.stderr
        assert f"start and unlock {lost.name} first" in refused.stderr
        assert set(_fetch_manager_states(cluster)) == {"m1", "m2", "m3"}

        taken = cluster.ok("POST", "/v1/tokens", {"role": "manager"})["token"]
        with Writer(cluster) as writer:
            writer.cluster = RunningCluster(
                cluster.base, "etcd", cluster.env, stays, operator=cluster.operator
            )
            wait_until(lambda: len(writer.acknowledged) > 5, "writes go on")
            fresh = _start_replacement(cluster, lost)
            body = {
                "unlock_key": cluster.unlock_key,
                "token": taken,
                "managers": [manager.join for manager in stays],
            }
            last = fresh.admin_steps("/admin/join", body)[-1]
            assert last["error"]["code"] == "already_exists", last

            done = shell.run(*REMOVE, lost.name)
            assert done.code == 0, done
            assert done.stdout == f"manager {lost.name} removed\n", done
            assert "tolerate no failure" in done.stderr
            assert set(_fetch_manager_states(cluster)) == {manager.name for manager in stays}
            assert fresh.admin_steps("/admin/join", body)[-1] == {"done": True}
            assert _fetch_manager_states(cluster) == dict.fromkeys(("m1", "m2", "m3"), "ready")
            before = len(writer.acknowledged)
            wait_until(lambda: len(writer.acknowledged) > before + 5, "writes still go on")
        assert writer.failures == []

        cluster.create_secret("kept", b"one")
        cluster.create_service("app", 25_101, "kept")
        leader = cluster.leader()
        assert shell.ok(*REMOVE, leader.name) == f"manager {leader.name} removed\n"
        wait_until(lambda: not leader.running, "the removed manager ends by itself")
        assert "was removed from the cluster" in leader.text()
        remaining = [manager for manager in cluster.managers if manager is not leader]
        assert {manager["name"] for manager in cluster.ok("GET", "/v1/managers")["managers"]} == {
            manager.name for manager in remaining
        }
        cluster.rotate("kept", b"two")
        assert cluster.agents[0].read("app", "kept") == b"two"

        leader.start()
        last = leader.admin_steps("/admin/unlock", {"unlock_key": cluster.unlock_key})[-1]
        assert "was removed from the cluster" in last["error"]["message"], last


def test_manager_that_removes_itself_through_its_admin_socket_reports_the_removal() -> None:
    with running_cluster(managers=3, engine="etcd") as cluster:
        shell = CommandLine(cluster.base / "shell")
        follower = next(manager for manager in cluster.managers if manager is not cluster.leader())
        socket = ("--admin-socket", str(follower.admin_socket))
        assert shell.ok(*REMOVE, follower.name, *socket) == f"manager {follower.name} removed\n"
        wait_until(lambda: not follower.running, "the removed manager ends by itself")

        leader = cluster.leader()
        managers = cluster.ok("GET", "/v1/managers")["managers"]
        (own_id,) = [manager["id"] for manager in managers if manager["name"] == leader.name]
        removed = shell.json(*REMOVE, own_id, "--admin-socket", str(leader.admin_socket))
        assert removed["state"] == "removed"
        wait_until(lambda: not leader.running, "the removed leader ends by itself")
        wait_until(lambda: len(_fetch_manager_states(cluster)) == 1, "one manager is left")
