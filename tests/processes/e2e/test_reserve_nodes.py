"""Follow docs/how-to/teams.md#keep-teams-apart on a real cluster, and check the nodes' files."""

import json
import shlex
import shutil

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import SCRIPTS, AgentProcess, running_cluster, wait_until
from tests.harness.documentation.how_to_pages import PAGES, read_page_commands

pytestmark = pytest.mark.needs_root

PROD = "node.labels.env==prod"


def list_nodes_with_file(cluster, service, target="prod-db"):
    return [agent.name for agent in cluster.agents if agent.read(service, target) is not None]


def follow_section(shell, section):
    """Run the commands in a section of the manual page teams.md, and return the last one's output.

    Each command with `--dry-run` must print the output that the page shows.
    """
    for command in read_page_commands(f"teams#{section}"):
        printed = shell.ok(*shlex.split(command)[1:])
        if "--dry-run" in command:
            assert f"{command}\n{printed}" in (PAGES / "teams.md").read_text()
    return printed


def restore(cluster, backup, home):
    (manager,) = cluster.managers
    manager.kill()
    shutil.rmtree(manager.base / "data")
    manager.start()
    shell = CommandLine(home, cluster.env)
    (home / "unlock.key").touch(0o600)
    (home / "unlock.key").write_text(cluster.unlock_key)
    words = f"backup restore {backup} --engine {cluster.engine} --unlock-key-file unlock.key"
    shell.ok(*words.split(), "--admin-socket", str(manager.admin_socket))
    return shell


def test_node_reserved_for_a_team_stays_reserved_after_a_backup_restore(tmp_path):  # noqa: PLR0915  # one cluster
    with running_cluster(agents=2) as cluster:
        (manager,), shell = cluster.managers, CommandLine(tmp_path / "admin", cluster.env)
        shell.ok("operator", "renew", "admin", "--admin-socket", str(manager.admin_socket))

        def run(line, stdin=b""):
            return shell.ok(*line.split(), stdin=stdin)

        for team in ("red", "blue"):
            run(f"team create {team} --grant team={team}:control")
        run("secret create prod-db - -l team=blue", b"hunter2")
        run("secret create cookie - -l team=red", b"crumb")
        run("config create url - --template -l team=blue", b'db://{{ secret "prod-db" }}')
        run("service create pay -l team=blue --global --secret prod-db --config url")
        run("service create shop -l team=red --global --secret cookie")
        assert "advice: several teams share the unreserved nodes" in run("status")

        refused = shell.run("node", "update", "n1", "--reserve", "team=blue")
        assert refused.code == 1
        assert "service shop loses its files on node n1" in refused.stderr
        assert "reserved_for" not in cluster.node("n1")
        follow_section(shell, "reserve-a-node")
        wait_until(
            lambda: list_nodes_with_file(cluster, "shop", "cookie") == ["n2"], "shop has left n1"
        )
        assert "team=blue" in run("node ls")
        assert "team=blue" in run("token ls")

        follow_section(shell, "confine-a-secret")
        wait_until(lambda: list_nodes_with_file(cluster, "pay") == ["n2"], "pay has left n1")
        assert list_nodes_with_file(cluster, "pay", "url") == ["n2"]
        assert "prod-db is confined to other nodes than n1" in follow_section(shell, "a-task-waits")
        assert PROD in run("secret ls")

        n3 = AgentProcess("n3", cluster.base / "n3", cluster.env)
        cluster.agents.append(n3)
        n3.join((shell.home / "blue-node.token").read_text(), [manager.join])
        n3.start()
        wait_until(lambda: cluster.node("n3")["state"] == "ready", "n3 is ready")
        run(f"secret create made --generate hex --confine {PROD}")
        run(f"secret create typed - --confine {PROD}", b"typed")
        for name in ("made", "typed"):
            run(f"service create {name} -l team=blue --global --secret {name}")
            assert list_nodes_with_file(cluster, name, name) == ["n2"]
        run("service create spy -l team=red --constraint node.name==n3 --detach")
        assert "every node that fits is reserved" in run("service ps spy")
        assert cluster.node("n3")["tasks"] == 0

        # Docker's update sends the whole node, and knows no reservation.
        index = cluster.ok("GET", "/nodes/n1")["Version"]["Index"]
        spec = {"Labels": {"rack": "7"}, "Role": "worker", "Availability": "active"}
        assert cluster.call("POST", f"/nodes/n1/update?version={index}", spec).status == 200
        assert cluster.node("n1")["reserved_for"] == ["team=blue"]

        run("backup create all.backup")
        shell = restore(cluster, shell.home / "all.backup", tmp_path / "restored")
        run("node admit n1 n3")
        preview = run("node update n2 --reserve team=blue --dry-run")
        assert "shop loses its files on node n2, once that node is connected again" in preview
        run("node update n2 --reserve team=blue --yes")
        run("node admit n2")
        wait_until(
            lambda: list_nodes_with_file(cluster, "shop", "cookie") == [], "shop has left n2"
        )
        run("secret rotate prod-db -", b"second")
        assert list_nodes_with_file(cluster, "pay") == ["n2"]
        assert cluster.agents[1].read("pay", "url") == b"db://second"
        run(f"secret update prod-db --confine-rm {PROD}")
        wait_until(
            lambda: list_nodes_with_file(cluster, "pay") == ["n1", "n2", "n3"], "pay is everywhere"
        )
        assert f"confined to nothing, before: {PROD}" in run("audit query --format json")

        export = "strongroom backup export ../admin/all.backup --unlock-key-file unlock.key"
        pipe = f"{export} --secret typed | strongroom secret import - --prefix copy-"
        copy = f"PATH={SCRIPTS}:$PATH; {pipe}"
        assert shell.run_program("sh", "-c", copy).code == 0
        assert json.loads(run("secret inspect copy-typed --format json"))["confined_to"] == [PROD]
        run("secret create open-typed -", b"unconfined")
        refused = shell.run_program("sh", "-c", copy.replace("copy-", "open- --rotate"))
        assert refused.code == 1
        assert f"--confine {PROD}" in refused.stderr
