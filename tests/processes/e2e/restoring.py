"""Helpers that restore a manager from a backup while a node keeps running."""

import shutil
from pathlib import Path

from tests.harness.clusters.running import SCRIPTS, AgentProcess, wait_until
from tests.harness.release.releases import NEW, ReleaseCluster, ReleaseShell


def restore(site: ReleaseCluster, backup: Path, name: str) -> ReleaseShell:
    """Kill the manager, delete its data, and restore `backup` on it.

    Return a shell that is logged in as the restored cluster's admin.
    """
    manager = site.cluster.managers[0]
    manager.kill()
    shutil.rmtree(manager.base / "data")
    manager.start()
    return restore_into(site, str(manager.admin_socket), backup, name)


def restore_into(site: ReleaseCluster, socket: str, backup: Path, name: str) -> ReleaseShell:
    shell = ReleaseShell(site.cluster.base / name, NEW)
    shell.ok(
        "backup", "restore", str(backup), "--engine", site.cluster.engine, "--admin-socket", socket,
        "--unlock-key-file", str(site.key_file),
    )  # fmt: skip
    return shell


def admit_node(admin: ReleaseShell, node: str = "n1") -> None:
    wait_until(lambda: admin.run("node", "admit", node).code == 0, "the node is admitted")
    wait_until(lambda: admin.json("node", "inspect", node)["state"] == "ready", "it is ready")


def run_on_node(admin: ReleaseShell, agent: AgentProcess, command: str) -> str:
    line = command.replace(
        "strongroom-agent export", f"strongroom-agent export --run-dir {agent.run_dir}"
    )
    done = admin.run_program("bash", "-o", "pipefail", "-c", f"PATH={SCRIPTS}:$PATH; {line}")
    assert done.code == 0, (command, done)
    return done.stdout
