"""Checks secret delivery with a real manager and agent, in a copy with features deleted.

A secret is created, delivered and rotated, and one service cannot read another service's secret.
"""

import io
from contextlib import redirect_stdout
from pathlib import Path

from strongroom.agent.cli import main as agent_command
from strongroom.agent.cli import zipapp
from strongroom.agent.cli.verbs import VERBS
from strongroom.cluster.cli import main as manager_command
from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import AgentProcess, empty_cluster, wait_until


def start_cluster(cluster, admin):
    manager = cluster.add_manager()
    admin.ok(
        "init", "--engine", "sqlite", "--admin-socket", str(manager.admin_socket),
        "--unlock-key-file", str(admin.home / "unlock.key"),
    )  # fmt: skip
    agent = AgentProcess("n1", cluster.base / "n1", cluster.env)
    cluster.agents.append(agent)
    agent.join(admin.ok("token", "create", "--role", "worker"), [manager.join])
    agent.start()
    wait_until(lambda: "assignments.applied" in agent.text(), "the agent is in session")
    for process in (manager, agent):
        assert Path("processes", str(process.pid)).exists(), f"{process.name} runs other code"
    return agent


def check_delivery(admin, agent):
    for name in ("red", "blue"):
        admin.ok("secret", "create", f"{name}-key", "-", stdin=b"\x00\xff" + name.encode())
        admin.ok("service", "create", name, "--secret", f"{name}-key")
        assert agent.read(name, f"{name}-key") == b"\x00\xff" + name.encode()
        admin.ok("secret", "rotate", f"{name}-key", "-", stdin=f"new {name}".encode())
        assert agent.read(name, f"{name}-key") == f"new {name}".encode()


def check_isolation(admin, agent, archive):
    def run_as(service, *command):
        flags = ("--service", service, "--run-dir", str(agent.run_dir))
        done = admin.run("exec", *flags, "--", *command, program="strongroom-agent")
        return done.code, done.stdout

    zipapp.build(archive)
    archive.chmod(0o755)
    for command in ((str(archive), "get", "blue-key"), ("cat", "/run/secrets/blue-key")):
        assert run_as("blue", *command) == (0, "new blue")
        code, printed = run_as("red", *command)
        assert code != 0
        assert printed == ""
    own, blues = "/run/secrets/red-key", str(agent.mount("blue") / "blue-key")
    assert run_as("red", "cat", own, blues) == (1, "new red")


def check_help():
    """Run every CLI command with `--help` to check that its module can be imported. Commands are
    imported dynamically, so mypy would not notice a missing one.
    """
    for program, names in ((manager_command, manager_command.COMMANDS), (agent_command, VERBS)):
        for name in names:
            try:
                with redirect_stdout(io.TextIOWrapper(io.BytesIO())):
                    code = program.main([name, "--help"])
            except SystemExit as ended:
                code = ended.code
            assert not code, name


def main():
    with empty_cluster() as cluster:
        admin = CommandLine(cluster.base / "admin")
        agent = start_cluster(cluster, admin)
        check_delivery(admin, agent)
        check_isolation(admin, agent, cluster.base / "strongroom-agent")
        admin.ok("status")
        assert agent.stop() == 0
    check_help()


if __name__ == "__main__":
    main()
