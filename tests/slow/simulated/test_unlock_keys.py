"""Unlock keys change while a manager is down: it comes back with its old key, then forgets it."""

from pathlib import Path

import pytest

from tests.harness.clusters.command_line import CommandLine, admin_shell
from tests.harness.clusters.running import ManagerProcess, wait_until
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster


def _key(shell: CommandLine, name: str) -> str:
    return (shell.home / name).read_text().strip()


def _waiting(shell: CommandLine) -> list[str]:
    waiting: list[str] = shell.json("key", "unlock", "ls")["waiting"]
    return waiting


def _refuses(manager: ManagerProcess, unlock_key: str) -> bool:
    answer = manager.admin_steps("/admin/unlock", {"unlock_key": unlock_key})[-1]
    return "error" in answer and answer["error"]["code"] == "permission_denied"


@pytest.mark.threat("T-90")
def test_a_manager_that_was_down_takes_the_change_over() -> None:
    with simulated_cluster(managers=3) as cluster:
        shell = admin_shell(cluster, InProcessCommandLine)
        leader = cluster.leader()
        away, stays = (one for one in cluster.managers if one is not leader)
        wait_until(lambda: not _waiting(shell), "all managers have reported their key")
        away.stop()

        said = shell.ok("key", "unlock", "add", "bob", "--output", "bob.key")
        assert f"without this change: {away.name}" in said
        said = shell.ok("key", "unlock", "rm", "first")
        assert "key rotate --root" in said
        refused = shell.refused(1, "key", "unlock", "rm", "bob")
        assert "last unlock key" in refused
        old, new = cluster.unlock_key, _key(shell, "bob.key")
        assert shell.run("key", "unlock", "verify", "--unlock-key-file", "bob.key").code == 0
        Path(shell.home / "old.key").write_text(old)
        refused = shell.refused(1, "key", "unlock", "verify", "--unlock-key-file", "old.key")
        assert f"still opens {away.name}" in refused

        # A manager that took the change over has forgotten the old key; the other has not heard.
        stays.stop()
        stays.start()
        assert _refuses(stays, old)
        stays.unlock(new)
        away.start()
        assert _refuses(away, new)
        away.unlock(old)
        wait_until(lambda: not _waiting(shell), "the manager has taken over the change")
        away.stop()
        away.start()
        assert _refuses(away, old)
        away.unlock(new)

        # A manager joins with any valid key, and with no other.
        cluster.unlock_key = new
        shell.ok("backup", "create", "all.backup")
        shown = shell.json("backup", "verify", "all.backup", "--unlock-key-file", "bob.key")
        assert shown["verified"] is True
        shell.refused(3, "backup", "verify", "all.backup", "--unlock-key-file", "old.key")
        cluster.join_manager(cluster.add_manager())
        wait_until(lambda: not _waiting(shell), "the new manager has reported its key")
