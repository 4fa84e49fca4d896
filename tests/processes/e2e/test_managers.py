"""Three managers on etcd: joining under load, losing all of them, and a leader lost on the way."""

import time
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
    """One manager and two agents; two managers join in the first test."""
    with running_cluster(managers=1, agents=2, engine="etcd") as running:
        yield running


def _names(cluster: RunningCluster, manager: ManagerProcess) -> set[str]:
    answer = cluster.call("GET", "/v1/secrets", managers=[manager])
    assert answer.status == 200, answer.body
    return {secret["name"] for secret in answer.body["secrets"]}


def test_managers_join_while_writes_go_on(cluster: RunningCluster) -> None:
    """No write fails while the second and third join, and each newcomer has all of them. One that
    brings another unlock key is refused, and the same token admits it with the right one."""
    with Writer(cluster) as writer:
        wait_until(lambda: len(writer.acknowledged) > 5, "writes go on")
        newcomer = cluster.add_manager()
        made = cluster.ok("POST", "/v1/tokens", {"role": "manager"})
        wrong = newcomer.admin("POST", "/admin/unlock-key").body["unlock_key"]
        joining = {"token": made["token"], "managers": [cluster.managers[0].join]}
        last = newcomer.admin_steps("/admin/join", {**joining, "unlock_key": wrong})[-1]
        assert last["error"]["code"] == "permission_denied", last
        tokens = cluster.ok("GET", "/v1/tokens")["tokens"]
        assert [one["uses_left"] for one in tokens if one["id"] == made["id"]] == [1]
        right = {**joining, "unlock_key": cluster.unlock_key}
        steps = newcomer.admin_steps("/admin/join", right)
        assert steps[-1] == {"done": True}, steps
        cluster.join_manager(cluster.add_manager())
        before = len(writer.acknowledged)
        wait_until(lambda: len(writer.acknowledged) > before + 5, "writes still go on")
    assert writer.failures == []
    for manager in cluster.managers:
        assert set(writer.acknowledged) <= _names(cluster, manager)
    managers = cluster.ok("GET", "/v1/managers")["managers"]
    assert {one["name"] for one in managers} == {"m1", "m2", "m3"}


def test_a_write_is_read_on_every_manager_at_once(cluster: RunningCluster) -> None:
    """The revision of an answer, sent to another manager, makes it wait until it has that state."""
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


def test_an_agent_finds_another_manager(cluster: RunningCluster) -> None:
    """Kill -9 of the manager that serves an agent: the file stays, the next rotation arrives by
    another, and the manager is unlocked and one of three again."""
    cluster.create_secret("failover", b"one")
    cluster.create_service("failover", 25_001, "failover", replicas=2)
    agent = cluster.agents[0]
    identities = {one["id"]: one["name"] for one in cluster.ok("GET", "/v1/managers")["managers"]}
    serving = identities[cluster.node(agent.name)["manager"]]
    manager = next(one for one in cluster.managers if one.name == serving)
    manager.kill()
    assert agent.read("failover", "failover") == b"one"
    cluster.rotate("failover", b"two")
    assert [one.read("failover", "failover") for one in cluster.agents] == [b"two", b"two"]
    manager.start()
    assert manager.state() == "locked"
    manager.unlock(cluster.unlock_key)
    assert "failover" in _names(cluster, manager)


def test_all_managers_lost_at_once_lose_nothing(cluster: RunningCluster) -> None:
    """Kill -9 of all: files stay; locked, each unlock waits for a majority and says so; agents come
    back by themselves, and everything acknowledged is there."""
    cluster.create_secret("survivor", b"one")
    cluster.create_service("survivor", 25_010, "survivor", replicas=2)
    before = _names(cluster, cluster.managers[0])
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

    def unlocking(manager: ManagerProcess) -> tuple[str, ...]:
        socket = str(manager.admin_socket)
        return ("unlock", "--key-file", str(key_file), "--admin-socket", socket)

    waiting = shell.start(*unlocking(first))
    try:
        wait_until(lambda: "waiting for quorum, 1 of 2" in waiting.text(), "the first waits")
        assert waiting.running
        assert shell.ok(*unlocking(second)).endswith("unlocked\n")
        assert waiting.wait() == 0
    finally:
        waiting.kill()
    assert waiting.text().endswith("unlocked\n")
    shell.ok(*unlocking(third))
    for manager in cluster.managers:
        assert before <= _names(cluster, manager)
    cluster.rotate("survivor", b"two")
    assert [agent.read("survivor", "survivor") for agent in cluster.agents] == [b"two", b"two"]


# SQLite's half of it is in tests/servers/manager/test_lifecycle.py too, without processes.
@pytest.mark.parametrize("engine", ["sqlite", "etcd"])
def test_an_interrupted_founding_is_repeated(engine: str) -> None:
    """Kill -9 while a cluster is being founded: the same `init` goes through afterwards."""
    with empty_cluster(engine) as cluster:
        manager = cluster.add_manager()
        shell = CommandLine(cluster.base / "shell")
        words = (
            "init", "--engine", engine, "--admin-socket", str(manager.admin_socket),
            "--unlock-key-file",
        )  # fmt: skip
        interrupted, key_file = shell.home / "interrupted", shell.home / "key"
        founding = shell.start(*words, str(interrupted))
        try:
            mark = manager.base / "data" / "founding"
            while founding.running and not mark.exists():
                time.sleep(0.001)  # it stands there for an instant only
            manager.kill()
            founding.wait()
        finally:
            founding.kill()
        manager.start()
        if manager.state() == "locked":
            # It was over before it could be interrupted: then it is there as a whole.
            manager.unlock(interrupted.read_text().strip())
            return
        shell.ok(*words, str(key_file))
        shell.ok("secret", "create", "first", "-", stdin=b"value")
        manager.kill()
        manager.start()
        manager.unlock(key_file.read_text().strip())
        assert shell.ok("secret", "ls", "-q") == "first\n"
