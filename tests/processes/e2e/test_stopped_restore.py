"""If a restore's command or manager is killed, the printed advice leads to a working context."""

import re
import shlex
from collections.abc import Iterator
from contextlib import contextmanager

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import ManagerProcess, Process, running_cluster, wait_until

KEY = ("--unlock-key-file", "unlock.key")


@contextmanager
def start_restore() -> Iterator[tuple[CommandLine, ManagerProcess, Process]]:
    """Yield a shell, an empty manager, and the command that has begun to restore it."""
    with running_cluster(engine="etcd") as cluster:
        cluster.create_secret("db", b"one")
        shell = CommandLine(cluster.base / "operator", cluster.env)
        (shell.home / "unlock.key").touch(0o600)
        (shell.home / "unlock.key").write_text(cluster.unlock_key)
        shell.ok("backup", "create", "file", *socket_of(cluster.managers[0]))
        cluster.managers[0].stop()
        empty = cluster.add_manager()
        files = (str(shell.home / "file"), KEY[0], str(shell.home / KEY[1]))
        command = shell.start("backup", "restore", *files, "--engine", "etcd", *socket_of(empty))
        try:
            yield shell, empty, command
        finally:
            command.kill()


def socket_of(manager: ManagerProcess) -> tuple[str, str]:
    return "--admin-socket", str(manager.admin_socket)


def type_advice(shell: CommandLine, text: str, command: str) -> str:
    """Run the first command in `text` that begins with `command`, and return its output."""
    return shell.ok(*shlex.split(re.findall(rf"`strongroom ({command}[^`]*)`", text)[0]))


def test_restore_finishes_after_its_command_was_stopped() -> None:
    with start_restore() as (shell, manager, command):
        wait_until(lambda: manager.state() == "recovering", "the restore runs")
        manager.pause()
        command.stop()
        manager.resume()
        wait_until(lambda: manager.state() == "serving", "the restore is complete")
        status = type_advice(shell, command.text(), "status")
        type_advice(shell, status, "operator renew")
        type_advice(shell, status, "status --context")
        assert shell.ok("secret", "ls", "-q") == "db\n"
        assert "operator renew" not in shell.ok("status", *socket_of(manager))


def test_advice_after_the_managers_death_in_a_restore_can_be_typed() -> None:
    with start_restore() as (shell, manager, command):
        wait_until(lambda: manager.state() == "recovering", "the restore runs")
        manager.kill()
        assert command.wait() == 5
        assert "request id" not in command.text()
        manager.start()
        assert "empty" in type_advice(shell, command.text(), "status")
        shell.ok("backup", "restore", "file", *KEY, "--engine", "etcd", *socket_of(manager))
        type_advice(shell, command.text(), "operator renew")
        assert shell.ok("secret", "ls", "-q") == "db\n"
