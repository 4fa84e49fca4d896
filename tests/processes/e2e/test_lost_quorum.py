"""Test `store recover-quorum` on the last manager, after two of three are lost."""

import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import ManagerProcess, running_cluster, wait_until
from tests.harness.documentation.printed_commands import run_commands

RECOVER = ("store", "recover-quorum")


@pytest.mark.threat("T-52")
def test_quorum_recovery_makes_the_surviving_manager_the_only_manager() -> None:
    """Two of three managers are lost. After recovery, the node still has its secrets, a new manager
    can join, and the lost managers cannot serve even if they are restarted.

    The test also checks that recovery is refused while a quorum exists, while the surviving manager
    is locked, or if the user does not confirm it.
    """
    with running_cluster(managers=3, agents=1, engine="etcd") as cluster:
        shell = CommandLine(cluster.base / "shell")
        survivor, *others = cluster.managers
        here = ("--admin-socket", str(survivor.admin_socket))
        cluster.create_secret("db", b"one")
        cluster.create_service("app", 25_301, "db")
        (agent,) = cluster.agents
        cluster.ok("POST", "/v1/teams", {"name": "red", "groups": {"dev": "use"}})
        shell.ok("operator", "renew", "admin", *here)

        refused = shell.run(*RECOVER, "--yes", *here)
        assert refused.code == 1
        assert "the quorum is not lost" in refused.stderr

        for manager in cluster.managers:
            manager.kill()
        survivor.start()
        locked = shell.run(*RECOVER, "--yes", *here)
        assert locked.code == 5, locked
        key_file = shell.home / "key"
        key_file.write_text(cluster.unlock_key)
        shell.ok("unlock", "--detach", "--key-file", str(key_file), *here)
        unconfirmed = shell.run(*RECOVER, *here)
        assert unconfirmed.code == 1
        assert "2 of 3 managers do not answer" in unconfirmed.stderr
        assert "needs your consent" in unconfirmed.stderr
        assert survivor.state() == "starting"

        recovered = shell.ok(*RECOVER, "--yes", *here)
        assert "this manager is now the only one of the cluster" in recovered
        cluster.managers = [survivor]
        assert "you wait for admission" in shell.run("secret", "ls").stderr
        run_commands(shell, recovered)
        assert cluster.ok("GET", "/v1/teams/red")["groups"] == {"dev": "use"}
        names = [manager["name"] for manager in cluster.ok("GET", "/v1/managers")["managers"]]
        assert names == [survivor.name]
        assert agent.read("app", "db") == b"one"
        cluster.rotate("db", b"two")
        assert agent.read("app", "db") == b"two"

        with ThreadPoolExecutor() as pool:
            for message in pool.map(
                lambda old: _restart_and_unlock(old, cluster.unlock_key), others
            ):
                assert "recovered without this manager" in message
        for old in others:
            old.kill()
            shutil.rmtree(old.base)  # their names are free, their data are worth nothing

        cluster.join_manager(cluster.add_manager())
        states = {manager["state"] for manager in cluster.ok("GET", "/v1/managers")["managers"]}
        assert states == {"ready"}
        cluster.rotate("db", b"three")
        assert agent.read("app", "db") == b"three"


@pytest.mark.threat("T-136")
def test_quorum_recovery_blocks_nodes_and_operators_until_an_admin_approves_them() -> None:
    """The surviving manager may have been offline when someone's access was revoked, so recovering
    from its data could give that access back. Nodes and operators therefore have no access
    until an admin has approved them again.
    """
    with running_cluster(managers=3, agents=1, engine="etcd") as cluster:
        admin, dave = CommandLine(cluster.base / "shell"), CommandLine(cluster.base / "dave")
        first, second, survivor = cluster.managers
        there, here = (
            ("--admin-socket", str(manager.admin_socket)) for manager in (first, survivor)
        )
        (agent,) = cluster.agents
        for uid, service, secret in ((25_301, "app", "db"), (25_302, "pay", "card")):
            cluster.create_secret(secret, b"one")
            cluster.create_service(service, uid, secret)
        admin.ok("operator", "renew", "admin", *there)
        for name in ("dave", "not-enrolled"):
            admin.ok("operator", "add", name, "--role", "admin", *here)
        dave.ok("operator", "renew", "dave", *here)
        survivor.stop()
        confine = ("secret", "update", "card", "--confine", "node.labels.env==prod", "--yes")
        admin.ok("operator", "rm", "dave")
        admin.ok(*confine)
        wait_until(lambda: agent.read("pay", "card") is None, "the confined file is removed")
        first.kill()
        second.kill()
        cluster.managers = [survivor]
        key_file = admin.home / "key"
        key_file.write_text(cluster.unlock_key)
        survivor.start()
        admin.ok("unlock", "--detach", "--key-file", str(key_file), *here)
        printed = admin.ok(*RECOVER, "--yes", *here)

        survivor.kill()
        survivor.start()
        admin.ok("unlock", "--key-file", str(key_file), *here)
        preview = ("backup", "lost", "--new", *here)
        wait_until(lambda: admin.json(*preview)[0]["reported"], "the node has reported")
        assert [row["secrets"] for row in admin.json(*preview)] == [["card:1"]]
        assert agent.read("app", "db") == b"one"
        assert agent.read("pay", "card") is None
        assert "you wait for admission" in admin.run("secret", "ls").stderr

        run_commands(admin, admin.ok("backup", "rights", "ls", *here), without=["dave"])
        admin.ok(*confine)
        assert admin.json(*preview) == []
        run_commands(admin, printed, without=["operator"])
        cluster.rotate("db", b"two")
        assert agent.read("app", "db") == b"two"
        assert agent.read("pay", "card") is None
        assert "you wait for admission" in dave.run("token", "ls").stderr
        admin.ok("operator", "admit", "dave", *here)
        dave.ok("token", "ls")


def _restart_and_unlock(old: ManagerProcess, unlock_key: str) -> str:
    """Restart a manager that quorum recovery removed from the cluster, and try to unlock it.

    Return the error message, or the final progress report if unlocking succeeds.
    """
    old.start()
    last = old.admin_steps("/admin/unlock", {"unlock_key": unlock_key})[-1]
    return str(last["error"]["message"]) if "error" in last else str(last)
