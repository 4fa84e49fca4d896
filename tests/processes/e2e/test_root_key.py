"""Rotate the root key under load, while one manager is offline and another is killed."""

from pathlib import Path

import pytest

from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey, open_seal_file
from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import ManagerProcess, empty_cluster, wait_until


def load_root_key(manager: ManagerProcess, unlock_key: str) -> bytes:
    """Decrypt the manager's key file with `unlock_key`, and return the root encryption key."""
    key = UnlockKey.parse(SecretBytes(unlock_key.encode()))
    return open_seal_file(manager.base / "data" / "seal", key)[0].root_key.reveal()


@pytest.mark.threat("T-98")
def test_secrets_are_delivered_during_a_root_key_rotation() -> None:
    """One manager is offline when the rotation of the root encryption key starts, and another is
    killed during it. The rotation must wait for the first, and all managers must end up with the
    new key.
    """
    with empty_cluster("etcd") as cluster:
        cluster.initialise(3)
        agent = cluster.add_agent()
        cluster.create_secret("shared", b"0")
        cluster.create_service("red", 28_001, "shared")
        shell = open_admin_shell(cluster)
        old = load_root_key(cluster.managers[0], cluster.unlock_key)
        (holder,) = [manager for manager in cluster.managers if "duty.taken" in manager.text()]
        away = next(manager for manager in cluster.managers if manager is not holder)

        away.kill()
        shell.ok("key", "rotate", "--root", "--detach")
        wait_until(lambda: f"waits for {away.name}" in shell.ok("status"), "it waits")
        command = shell.start("key", "rotate", "--root")
        away.start()
        away.unlock(cluster.unlock_key)
        holder.kill()
        number = 0
        while command.running:
            number += 1
            shell.ok("secret", "rotate", "shared", "-", stdin=str(number).encode())
            assert agent.read("red", "shared") == str(number).encode()
        assert command.wait() == 0, command.text()
        holder.start()
        holder.unlock(cluster.unlock_key)
        keys = {load_root_key(manager, cluster.unlock_key) for manager in cluster.managers}
        assert len(keys) == 1
        assert old not in keys
        assert "was replaced at" in shell.ok("key", "rotate", "--root")

        backup = Path(shell.home / "all.backup")
        shell.ok("backup", "create", str(backup))
        cluster.join_manager(cluster.add_manager())
        for manager in cluster.managers:
            assert "store.integrity" not in manager.text()


@pytest.mark.threat("T-98")
def test_removals_replace_the_root_key_although_every_manager_is_killed() -> None:
    with empty_cluster("etcd") as cluster:
        cluster.initialise(3)
        cluster.create_secret("shared", b"0")
        shell = open_admin_shell(cluster)
        for name in ("bob", "carol"):
            shell.ok("key", "unlock", "add", name, "--output", f"{name}.key")
        shell.ok("backup", "create", "old.backup")
        old = load_root_key(cluster.managers[0], cluster.unlock_key)

        for name in ("bob", "carol"):
            cluster.ok("DELETE", f"/v1/unlock-keys/{name}")
        for manager in cluster.managers:
            manager.kill()
        for manager in cluster.managers:
            manager.start()
        cluster.unlock_all()
        wait_until(lambda: cluster.ok("GET", "/v1/keys/root")["step"] is None, "it is replaced")
        wait_until(
            lambda: (
                old not in {load_root_key(each, cluster.unlock_key) for each in cluster.managers}
            ),
            "no seal file has the old root key",
        )

        assert "unlock-key/carol" in shell.ok("audit", "query", "--action", "unlock-key.remove")
        shell.ok("audit", "verify")
        written = shell.run("backup", "create", "--since", "old.backup", "new.backup")
        assert "full backup" in written.stderr
        (shell.home / "first.key").write_text(cluster.unlock_key)
        shell.ok("backup", "verify", "new.backup", "--unlock-key-file", "first.key")
        shell.ok("backup", "verify", "old.backup", "--unlock-key-file", "bob.key")
        for manager in cluster.managers:
            assert "store.integrity" not in manager.text()
