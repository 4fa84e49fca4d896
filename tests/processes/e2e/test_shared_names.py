"""Two teams that use the same names stay isolated on a real manager and agent."""

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import AgentProcess, empty_cluster, wait_until

pytestmark = pytest.mark.needs_root

COMPOSE = ("compose", "--project-name=shop")
SHOP = ("--service=db", "--node=n1", "secrets")


@pytest.fixture(scope="module")
def site():
    with empty_cluster() as cluster:
        manager, admin = cluster.add_manager(), CommandLine(cluster.base / "admin")
        socket = f"--admin-socket={manager.admin_socket}"
        admin.ok("init", "--engine", cluster.engine, socket, "--unlock-key-file=unlock.key")
        agent = AgentProcess("n1", cluster.base / "n1", cluster.env)
        cluster.agents.append(agent)
        agent.join(admin.ok("token", "create", "--role=worker").strip(), [manager.join])
        agent.start()
        wait_until(lambda: admin.json("node", "ls")[0]["state"] == "ready", "n1 is ready")
        for team in ("red", "blue"):
            admin.ok("team", "create", team, f"--grant=team={team}:control")
            admin.ok("secret", "create", f"{team}-db", f"-lteam={team}", stdin=team.encode())
        yield admin, agent


@pytest.mark.threat("T-145")
@pytest.mark.threat("T-146")
def test_team_cannot_read_or_change_another_teams_service_of_the_same_name(site) -> None:
    admin, agent = site

    def read_as(team):
        words = (f"--run-dir={agent.run_dir}", "--service=db", f"--label=team={team}")
        program = ("cat", f"/run/secrets/{team}-db")
        return admin.run("exec", *words, "--", *program, program="strongroom-agent")

    admin.ok(*COMPOSE, "up", "--secret=red-db", "--label=team=red", "--label=note=x", *SHOP)
    for labels in ((), ("--label=team=blue",)):
        assert admin.run(*COMPOSE, "up", "--secret=blue-db", *labels, *SHOP).code == 1
        assert "stays as it is" in admin.ok(*COMPOSE, "down", *labels, *SHOP)
    assert agent.read("db", "red-db") == b"red"
    assert agent.read("db", "blue-db") is None
    assert read_as("red").stdout == "red"
    assert read_as("blue").code == 3

    imported = ("secret", "import", "-", "--rotate", "--label=team=blue")
    assert admin.run(*imported, stdin=b"RED_DB=blue").code == 1
    assert agent.read("db", "red-db") == b"red"

    assert "updated" in admin.ok(*COMPOSE, "up", "--secret=red-db", "--label=team=red", *SHOP)
    assert "removed" in admin.ok(*COMPOSE, "down", "--label=team=red", *SHOP)
    admin.ok(*COMPOSE, "up", "--secret=blue-db", "--label=team=blue", *SHOP)
    assert read_as("blue").stdout == "blue"
    assert read_as("red").code == 3


def test_removing_a_grant_from_a_team_warns_if_the_team_still_has_access(site):
    admin, _ = site
    admin.ok("team", "update", "red", "--grant=env=prod:control", "--group=devs")
    admin.ok("secret", "create", "pay", "-lenv=prod", "-lteam=red", stdin=b"x")
    warning = admin.run("team", "update", "red", "--grant-rm=env=prod").stderr
    assert "secret pay stays in reach of team red (control) through team=red" in warning
    assert "group devs" in admin.ok("secret", "access", "pay")
    admin.ok(*warning.split("`")[1].split()[1:])
    assert admin.ok("secret", "access", "pay", "-q") == "admin\n"
    assert "(grant env=prod: control -> none)" in admin.ok("audit", "query", "--action=team")
