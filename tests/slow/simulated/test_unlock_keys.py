"""A manager that missed a change of unlock keys unlocks with the old key once, then drops it."""

from pathlib import Path

import pytest

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import ManagerProcess, wait_until
from tests.harness.simulation.processes import InProcessCommandLine, simulated_cluster


def _read_key(shell: CommandLine, name: str) -> str:
    return (shell.home / name).read_text().strip()


def _list_outdated_managers(shell: CommandLine) -> list[str]:
    waiting: list[str] = shell.json("key", "unlock", "ls")["waiting"]
    return waiting


def _rate_root_key(shell: CommandLine) -> list[str]:
    findings = shell.json("status")["findings"]
    return [each["level"] for each in findings if each["code"] == "root_key_being_replaced"]


def _refuses_key(manager: ManagerProcess, unlock_key: str) -> bool:
    response = manager.admin_steps("/admin/unlock", {"unlock_key": unlock_key})[-1]
    return "error" in response and response["error"]["code"] == "permission_denied"


@pytest.mark.threat("T-90")
def test_manager_applies_unlock_key_changes_made_while_it_was_down() -> None:
    with simulated_cluster(managers=3) as cluster:
        shell = open_admin_shell(cluster, InProcessCommandLine)
        leader = cluster.leader()
        away, stays = (manager for manager in cluster.managers if manager is not leader)
        wait_until(
            lambda: not _list_outdated_managers(shell), "all managers have reported their key"
        )
        away.stop()

        output = shell.ok("key", "unlock", "add", "bob", "--output", "bob.key")
        assert f"without this change: {away.name}" in output
        removal = shell.run("key", "unlock", "rm", "first")
        assert removal.code == 0
        assert f"waits for {away.name}: start" in removal.stderr
        assert _rate_root_key(shell) == ["unhealthy"]
        refused = shell.refused(1, "key", "unlock", "rm", "bob")
        assert "last unlock key" in refused
        old, new = cluster.unlock_key, _read_key(shell, "bob.key")
        assert shell.run("key", "unlock", "verify", "--unlock-key-file", "bob.key").code == 0
        Path(shell.home / "old.key").write_text(old)
        refused = shell.refused(1, "key", "unlock", "verify", "--unlock-key-file", "old.key")
        assert f"still opens {away.name}" in refused

        # A manager that applied the change refuses the old key; the stopped one still needs it.
        stays.stop()
        stays.start()
        assert _refuses_key(stays, old)
        stays.unlock(new)
        away.start()
        assert _refuses_key(away, new)
        away.unlock(old)
        wait_until(
            lambda: not _list_outdated_managers(shell), "the manager has taken over the change"
        )
        wait_until(lambda: not _rate_root_key(shell), "the root key is replaced")
        away.stop()
        away.start()
        assert _refuses_key(away, old)
        away.unlock(new)

        # A manager joins with any valid key, and with no other.
        cluster.unlock_key = new
        shell.ok("backup", "create", "all.backup")
        shown = shell.json("backup", "verify", "all.backup", "--unlock-key-file", "bob.key")
        assert shown["verified"] is True
        shell.refused(3, "backup", "verify", "all.backup", "--unlock-key-file", "old.key")
        cluster.join_manager(cluster.add_manager())
        wait_until(
            lambda: not _list_outdated_managers(shell), "the new manager has reported its key"
        )
