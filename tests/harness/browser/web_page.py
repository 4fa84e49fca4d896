"""Runs `strongroom ui` as a process against a running cluster."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.running import Process, RunningCluster, wait_until


@contextmanager
def serve_web_ui(cluster: RunningCluster, *words: str) -> Iterator[tuple[Process, str]]:
    """Start `strongroom ui`, and yield its process and its one-time login URL."""
    shell = open_admin_shell(cluster)
    (shell.home / "ui.log").unlink(missing_ok=True)  # with the address of an earlier run
    command = shell.start("ui", "--quiet", *words)
    try:
        yield command, wait_until(lambda: command.text().strip(), "the command prints its address")
    finally:
        command.kill()
