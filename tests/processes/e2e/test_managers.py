"""Test real managers: joining under load, failover, and crashes of all managers or during
`init`."""

from collections.abc import Iterator

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import (
    ManagerProcess,
    RunningCluster,
    empty_cluster,
    running_cluster,
    wait_until,
)
from tests.processes.e2e.writer import Writer


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """A cluster with one manager and two agents. This file's first test adds two more managers."""
    with running_cluster(managers=1, agents=2, engine="etcd") as running:
        yield running


def _list_secret_names(cluster: RunningCluster, manager: ManagerProcess) -> set[str]:
    response = cluster.call("GET", "/v1/secrets", managers=[manager])
    assert response.status == 200, response.body
    return {secret["name"] for secret in response.body["secrets"]}


def test_no_write_fails_or_is_lost_while_managers_join(cluster: RunningCluster) -> None:
    """The test also tries a join with a wrong unlock key, which must not use up the join token."""
    with Writer(cluster) as writer:
        wait_until(lambda: len(writer.acknowledged) > 5, "writes go on")
        newcomer = cluster.add_manager()
        made = cluster.ok("POST", "/v1/tokens", {"role": "manager"})
        wrong = newcomer.admin("POST", "/admin/unlock-key").body["unlock_key"]
        joining = {"token": made["token"], "managers": [cluster.managers[0].join]}
        last = newcomer.admin_steps("/admin/join", {**joining, "unlock_key": wrong})[-1]
        assert last["error"]["code"] == "permission_denied", last
        tokens = cluster.ok("GET", "/v1/tokens")["tokens"]
        assert [token["uses_left"] for token in tokens if token["id"] == made["id"]] == [1]
        right = {**joining, "unlock_key": cluster.unlock_key}
        steps = newcomer.admin_steps("/admin/join", right)
        assert steps[-1] == {"done": True}, steps
        cluster.join_manager(cluster.add_manager())
        before = len(writer.acknowledged)
        wait_until(lambda: len(writer.acknowledged) > before + 5, "writes still go on")
    assert writer.failures == []
    for manager in cluster.managers:
        assert set(writer.acknowledged) <= _list_secret_names(cluster, manager)
    managers = cluster.ok("GET", "/v1/managers")["managers"]
    assert {manager["name"] for manager in managers} == {"m1", "m2", "m3"}


def test_client_reads_its_own_write_from_every_manager(cluster: RunningCluster) -> None:
    """A manager's copy of the store may lag behind a write made through another manager. So the
    client sends the last store revision that it saw, and the manager catches up before responding.
    """
    first, second, third = cluster.managers
    for number in range(15):
        name = f"seen-{number}"
        assert (
            cluster.call("POST", f"/v1/secrets?name={name}", b"value", managers=[first]).status
            == 201
        )
        for other in (second, third):
            found = cluster.call("GET", f"/v1/secrets/{name}", managers=[other])
            assert found.status == 200, (number, other.name, found.body)


def test_agent_fails_over_when_its_manager_is_killed(cluster: RunningCluster) -> None:
    cluster.create_secret("failover", b"one")
    cluster.create_service("failover", 25_001, "failover", replicas=2)
    agent = cluster.agents[0]
    identities = {
        manager["id"]: manager["name"] for manager in cluster.ok("GET", "/v1/managers")["managers"]
    }
    serving = identities[cluster.node(agent.name)["manager"]]
    manager = next(manager for manager in cluster.managers if manager.name == serving)
    manager.kill()
    assert agent.read("failover", "failover") == b"one"
    cluster.rotate("failover", b"two")
    assert [agent.read("failover", "failover") for agent in cluster.agents] == [b"two", b"two"]
    manager.start()
    assert manager.state() == "locked"
    manager.unlock(cluster.unlock_key)
    assert "failover" in _list_secret_names(cluster, manager)


def test_killing_all_managers_loses_no_secret_or_mounted_file(cluster: RunningCluster) -> None:
    cluster.create_secret("survivor", b"one")
    cluster.create_service("survivor", 25_010, "survivor", replicas=2)
    before = _list_secret_names(cluster, cluster.managers[0])
    for manager in cluster.managers:
        manager.kill()
    assert [agent.read("survivor", "survivor") for agent in cluster.agents] == [b"one", b"one"]
    for manager in cluster.managers:
        manager.start()
        assert manager.state() == "locked"
    first, second, third = cluster.managers
    shell = CommandLine(cluster.base / "unlocker")
    key_file = shell.home / "key"
    key_file.write_text(cluster.unlock_key)

    def build_unlock_command(manager: ManagerProcess) -> tuple[str, ...]:
        socket = str(manager.admin_socket)
        return ("unlock", "--key-file", str(key_file), "--admin-socket", socket)

    waiting = shell.start(*build_unlock_command(first))
    try:
        wait_until(lambda: "waiting for quorum, 1 of 2" in waiting.text(), "the first waits")
        assert waiting.running
        assert shell.ok(*build_unlock_command(second)).endswith("unlocked\n")
        assert waiting.wait() == 0
    finally:
        waiting.kill()
    assert waiting.text().endswith("unlocked\n")
    shell.ok(*build_unlock_command(third))
    for manager in cluster.managers:
        assert before <= _list_secret_names(cluster, manager)
    cluster.rotate("survivor", b"two")
    assert [agent.read("survivor", "survivor") for agent in cluster.agents] == [b"two", b"two"]


# tests/servers/manager/test_lifecycle.py also covers SQLite, without processes.
@pytest.mark.parametrize("engine", ["sqlite", "etcd"])
def test_init_interrupted_by_a_manager_crash_can_be_retried(engine: str) -> None:
    with empty_cluster(engine) as cluster:
        manager = cluster.add_manager()
        shell = CommandLine(cluster.base / "shell")
        words = (
            "init", "--engine", engine, "--admin-socket", str(manager.admin_socket),
            "--unlock-key-file",
        )  # fmt: skip
        interrupted, key_file = shell.home / "interrupted", shell.home / "key"
        init = shell.start(*words, str(interrupted))
        try:
            mark = manager.base / "data" / "founding"
            # The marker exists only briefly.
            wait_until(lambda: mark.exists() or not init.running, "a marker", max_pause_s=0.001)
            manager.kill()
            init.wait()
        finally:
            init.kill()
        manager.start()
        if manager.state() == "locked":
            # `init` finished before the kill, so the cluster must be complete.
            manager.unlock(interrupted.read_text().strip())
            return
        shell.ok(*words, str(key_file))
        shell.ok("secret", "create", "first", "-", stdin=b"value")
        manager.kill()
        manager.start()
        manager.unlock(key_file.read_text().strip())
        assert shell.ok("secret", "ls", "-q") == "first\n"
