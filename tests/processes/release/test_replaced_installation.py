"""A program of a release keeps running while an upgrade replaces the installed package.

Such a process has some modules of its release in memory, and imports the others from the new
package, by their old paths.
"""

import subprocess
from pathlib import Path

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster

pytestmark = pytest.mark.needs_root

START_AGENT_COMMAND = (
    "import sys; sys.path.insert(0, sys.argv.pop(1)); "
    "from strongroom.agent.cli.main import main; sys.exit(main())"
)


def is_sleeping(process):
    return "State:\tS" in Path(f"/proc/{process.pid}/status").read_text()


def test_exec_command_survives_a_package_upgrade_while_it_waits_for_the_agent(tmp_path):
    package, output = tmp_path / "strongroom", tmp_path / "output"
    package.symlink_to(PREVIOUS.source / "strongroom")
    with empty_cluster("sqlite") as cluster, output.open("wb") as output_file:
        site = ReleaseCluster.initialise(cluster, PREVIOUS, PREVIOUS)
        node = site.add_agent(PREVIOUS)
        site.admin.ok("secret", "create", "db", "-", stdin=b"old ")
        site.admin.ok("service", "create", "web", "--secret", "db", "--uid", "23301")
        node.stop()
        command = [
            PREVIOUS.program("python"), "-I", "-c", START_AGENT_COMMAND, tmp_path,
            "exec", "--service", "web", "--run-dir", node.run_dir, "--restart-on-change",
            "--timeout", "120s", "--", "/bin/sh", "-c", "cat /run/secrets/db; exec sleep 600",
        ]  # fmt: skip
        with subprocess.Popen(
            command, env=node.env, stdout=output_file, stderr=subprocess.PIPE
        ) as supervisor:
            try:
                wait_until(lambda: is_sleeping(supervisor), "exec waits for the agent")
                package.unlink()
                package.symlink_to(NEW.source / "strongroom")
                node.start()
                wait_until(lambda: output.read_text() or supervisor.poll(), "the wait ends")
                assert supervisor.poll() is None, supervisor.stderr.read()
                site.admin.ok("secret", "rotate", "db", "-", stdin=b"new")
                wait_until(lambda: output.read_text() == "old new", "the program restarts")
            finally:
                supervisor.terminate()
