"""A manager without a quorum can back up its secrets and a lost manager's audit exports."""

import os
import signal
from pathlib import Path

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.host.frozen import freeze_process
from tests.harness.host.processes import list_children


def test_backup_made_without_quorum_includes_secrets_and_exported_audit_logs() -> None:
    with running_cluster(managers=2, engine="etcd") as cluster:
        lost, survivor = cluster.managers  # the first one has the duties
        shell = CommandLine(cluster.base / "operator", cluster.env)
        local = ("--admin-socket", str(survivor.admin_socket))
        (shell.home / "unlock.key").touch(0o600)
        (shell.home / "unlock.key").write_text(cluster.unlock_key)
        key = ("--unlock-key-file", "unlock.key")
        cluster.create_secret("exported", b"one")

        rotated = shell.run("key", "rotate", "--root", *local)
        assert f"run `strongroom backup create DIRECTORY {' '.join(local)}`" in rotated.stderr
        assert "a backup is due, because these changed since the last one: root key" in shell.ok(
            "status", *local
        )
        (export,) = wait_until(lambda: list_audit_exports(survivor.base), "the export is copied")
        assert [export] == list_audit_exports(lost.base)
        assert shell.run("backup", "create", "whole", *local).stderr == ""
        assert "a backup is due" not in shell.ok("status", *local)
        assert cluster.call("GET", "/v1/audit-exports").status == 403

        cluster.create_secret("newest", b"two")
        wait_until(
            lambda: cluster.call("GET", "/v1/secrets/newest", managers=[survivor]).status == 200,
            "the survivor has the secret",
        )
        lost.kill()
        running = shell.run("backup", "create", "running", *local)
        assert running.code == 0, running
        assert "has no quorum" in running.stderr, running
        assert shell.json("backup", "verify", "running", *key)["contains"]["secret"] == 2

        survivor.stop()
        survivor.start()
        shell.ok("unlock", "--detach", "--key-file", "unlock.key", *local)
        restarted = shell.run("backup", "create", "restarted", *local)
        assert restarted.code == 0, restarted
        assert "has no quorum" in restarted.stderr, restarted
        assert "lacks audit exports" not in restarted.stderr
        engine = survivor.base / "data/engine"
        wait_until(
            lambda: [path.name for path in engine.iterdir()] == ["member"], "the copy is gone"
        )

        empty = cluster.add_manager()
        restored = ("--admin-socket", str(empty.admin_socket))
        shell.ok("backup", "restore", "restarted", "--engine", "sqlite", *key, *restored)
        assert shell.ok("secret", "ls", "-q").split() == ["exported", "newest"]
        assert shell.json("audit", "verify")["whole"]
        shell.ok("audit", "archives", *restored)
        shell.ok("audit", "export", "old.jsonl", "--archive", export, *restored)
        assert "secret/exported" in (shell.home / "old.jsonl").read_text()

        empty.stop()
        lost.start()
        cluster.unlock_all()
        wait_until(lambda: survivor.state() == "serving", "the survivor's own data still serve")
        assert cluster.ok("GET", "/v1/secrets/newest")["name"] == "newest"


def list_audit_exports(manager: Path) -> list[str]:
    return [path.name for path in manager.glob("data/audit/*.links")]


def test_backup_of_a_manager_whose_etcd_is_frozen_is_refused_with_the_reason() -> None:
    """On a full disk, etcd ends at every start, which has the same effect."""
    with running_cluster(engine="etcd") as cluster:
        (manager,) = cluster.managers
        shell = CommandLine(cluster.base / "operator", cluster.env)
        local = ("--admin-socket", str(manager.admin_socket))
        (etcd,) = list_children(manager.pid)
        freeze_process(etcd)
        try:
            refusal = shell.refused(5, "backup", "create", "file", *local)
        finally:
            os.kill(etcd, signal.SIGCONT)
        assert "storage engine does not respond" in refusal
        assert "the record cannot be written" in refusal
        assert "RuntimeError" not in manager.text()
        assert not list(shell.home.glob("file*"))
