"""Scheduled backups resume after a manager is killed during its backup command."""

from pathlib import Path

from strongroom.cluster.backup.reading import check_file
from tests.harness.clusters.running import empty_cluster, wait_until


def is_running(pid_file: Path) -> bool:
    """Return whether the process whose id is in `pid_file` is still running."""
    status = Path("/proc") / pid_file.read_text().strip() / "status"
    return status.exists() and "State:\tZ" not in status.read_text()


def test_backup_upload_interrupted_by_a_manager_crash_runs_again_after_restart() -> None:
    with empty_cluster() as cluster:
        directory, pid, copy = (cluster.base / name for name in ("backups", "pid", "copy"))
        directory.mkdir()
        hangs = f"sh -c 'echo $$ > {pid}.new; mv {pid}.new {pid}; exec sleep 1000000'"
        cluster.manager_flags = (
            "--backup-every", "24h", "--backup-directory", str(directory), "--backup-keep", "1",
            "--backup-command", hangs,
        )  # fmt: skip
        (manager,) = cluster.initialise().managers
        wait_until(pid.exists, "the command runs")
        manager.kill()
        wait_until(lambda: not is_running(pid), "the command ended with the manager")
        (first,) = directory.iterdir()
        check_file(first)
        earlier = first.read_bytes()
        manager.argv[-1] = f"sh -c 'cat > {copy}.new; mv {copy}.new {copy}'"
        manager.start()
        cluster.unlock_all()
        wait_until(copy.exists, "the next backup is stored")
        (second,) = directory.iterdir()
        assert second.read_bytes() != earlier
        assert copy.read_bytes() == second.read_bytes()
        assert "backup.failed" not in manager.text()
