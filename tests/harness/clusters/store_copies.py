"""Prepares the commands that copy a whole store: a restore, a migration and a quorum recovery."""

import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import pytest

from tests.harness.clusters.ageing import CHAINS, age_cluster, build_dropped_receipt
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import ManagerProcess, RunningCluster, empty_cluster, wait_until
from tests.harness.servers.etcd_cluster import require_etcd

RESTORE: Final = "restore"
RESTORE_ON_ETCD: Final = "restore onto etcd"
MIGRATION: Final = "migration"
RECOVERY: Final = "quorum recovery"
OPERATIONS: Final = (RESTORE, RESTORE_ON_ETCD, MIGRATION, RECOVERY)
SECRET: Final = "db"
_SAVED: Final = "saved-data"


@dataclass(frozen=True, slots=True)
class PreparedCopy:
    """A manager that is ready for a command that copies a store with the secret `SECRET`."""

    cluster: RunningCluster
    manager: ManagerProcess
    shell: CommandLine
    words: tuple[str, ...]
    """The command, without `--admin-socket`."""

    @property
    def data_dir(self) -> Path:
        return self.manager.base / "data"

    @property
    def here(self) -> tuple[str, str]:
        """The flag that sends a command to the manager's admin socket."""
        return "--admin-socket", str(self.manager.admin_socket)

    def start_manager(self) -> None:
        """Start the manager. If it has data, unlock it, and wait until its start has settled."""
        self.manager.start()
        if self.manager.state() == "locked":
            self.shell.ok("unlock", "--detach", "--unlock-key-file", "unlock.key", *self.here)
            wait_until(self._has_started, "the manager serves, or waits for a quorum")

    def _has_started(self) -> bool:
        status = self.manager.admin("GET", "/admin/status").body
        return status["state"] == "serving" or status["step"] == "waiting for quorum, 1 of 2"

    def reset(self) -> None:
        """Restart the manager with the data that it had before the command."""
        self.manager.stop()
        subprocess.run(["find", self.data_dir, "-mindepth", "1", "-delete"], check=True)
        subprocess.run(["cp", "-aT", self.cluster.base / _SAVED, self.data_dir], check=True)
        subprocess.run(["sync", "-f", self.data_dir], check=True)
        shutil.rmtree(self.shell.home / "strongroom", ignore_errors=True)  # a restore's context
        self.start_manager()

    def sign_in(self) -> CommandLine:
        """Return a new shell that is logged in as the admin, and has seen no earlier revision."""
        home = self.cluster.base / "admin"
        shutil.rmtree(home, ignore_errors=True)
        shell = CommandLine(home)
        if "recover-quorum" in self.words and shell.json("backup", "rights", "ls", *self.here):
            shell.ok("backup", "rights", "admit", "operator/admin", *self.here)
        shell.ok("operator", "renew", "admin", *self.here)
        return shell

    def trace_syncs(self, delay_ms: int = 0) -> Callable[[], int]:
        """From the next start on, delay each disk sync of the manager and its etcd, and count it.

        Returns a function that gives the count since the last start.
        """
        strace = shutil.which("strace") or pytest.skip("needs strace")
        log, calls = self.cluster.base / "syncs.log", "fsync,fdatasync"
        # strace stops a new thread at every system call until it makes a traced one, which would
        # slow everything down. So also trace the first calls of glibc's and Go's threads.
        traced = f"--trace={calls},set_robust_list,sigaltstack"
        tracing = [strace, "-Dfqq", "--seccomp-bpf", traced, "--signal=none", f"-o{log}"]
        if delay_ms:
            tracing.append(f"--inject={calls}:delay_exit={delay_ms}ms")
        program = self.manager.argv.index("manager") - 1
        self.manager.argv[:program] = tracing
        return lambda: log.read_text().count("sync(")


@contextmanager
def prepare_copy(operation: str, links: int) -> Iterator[PreparedCopy]:
    """Yield a stopped manager for one of `OPERATIONS`, on a store with over `links` audit links."""
    with empty_cluster("etcd" if operation == RECOVERY else "sqlite") as cluster:
        cluster.manager_flags = ("--etcd", str(require_etcd()))
        cluster.initialise()
        cluster.create_secret(SECRET, b"value")
        _add_links(cluster, links)
        shell = CommandLine(cluster.base / "shell")
        key_file, backup = shell.home / "unlock.key", shell.home / "all.backup"
        key_file.write_text(cluster.unlock_key)
        (manager,) = cluster.managers
        words: tuple[str, ...]
        if operation == MIGRATION:
            words = ("store", "migrate", "--to", "etcd")
        elif operation == RECOVERY:
            cluster.join_manager(cluster.add_manager())
            words = ("store", "recover-quorum", "--yes")
        else:
            shell.ok("backup", "create", str(backup), "--admin-socket", str(manager.admin_socket))
            manager = cluster.add_manager()
            words = ("backup", "restore", str(backup), "--unlock-key-file", str(key_file))
            words += ("--engine", "sqlite" if operation == RESTORE else "etcd")
        for process in cluster.managers:
            process.stop()
        subprocess.run(["cp", "-aT", manager.base / "data", cluster.base / _SAVED], check=True)
        yield PreparedCopy(cluster, manager, shell, words)


def _add_links(cluster: RunningCluster, links: int) -> None:
    secret, node = ("s" * 26, "removed"), ("n" * 26, "n1")
    versions = range(1, links // CHAINS + 2)
    receipts = [build_dropped_receipt(secret, number, node, time.time()) for number in versions]
    age_cluster(cluster, receipts, len(receipts) * CHAINS)
