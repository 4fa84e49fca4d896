"""A command validates all its changes before it applies any, and lists the tasks that it ends."""

import pytest

from tests.harness.clients.docker_bundle import start_cluster_with_operator
from tests.harness.clusters.running import wait_until

CONFINE = "--confine node.labels.env==prod"


@pytest.fixture(scope="module")
def site():
    with start_cluster_with_operator() as (cluster, ada):
        ada.ok("team", "create", "release")
        ada.ok("secret", "create", "db", "--generate", "hex", "--rotate-every", "2d")
        ada.ok("service", "create", "idle", "--replicas", "0")
        yield cluster, ada


def list_audited_changes(cluster):
    """Return the audit log entries for the requests that the operator `ada` was allowed to make."""
    entries = cluster.ok("GET", "/v1/audit?limit=1000")["entries"]
    return [entry for entry in entries if entry["allowed"] and entry["caller"].endswith("/ada")]


@pytest.mark.parametrize(
    "command",
    [
        f"secret update db {CONFINE} --overlap 900d --yes",
        f"secret update db {CONFINE} --overlap 3d --yes",
        f"secret update db {CONFINE} --signed-by nobody --yes",
        "secret update db --signed-by release --confine nonsense --yes",
        "secret update db --keep 7 --rotate-every 5s",
        "secret update db --keep 7 --hook missing",
        "secret update db --keep 7 --abandon-revocation 9",
        "secret update db --overlap 3d --length 40",
        "secret create new --generate hex --rotate-every 5s",
        "secret create new --generate hex --rotate-every 1h --overlap 2h",
        "secret create new --generate hex --signed-by release --keep 900",
        "secret create new missing-file --signed-by release",
        "service create new --signed-by release --secret missing",
        "service update idle --signed-by release --secret-add missing --yes",
        "node update {node} --reserve team=blue --label-add a=" + "b" * 2000 + " --yes",
    ],
    ids=lambda command: command[:80],
)
def test_a_refused_command_changes_nothing(site, command):
    cluster, ada = site
    before = list_audited_changes(cluster)
    assert before
    ada.refused(1, *command.format(node=cluster.agents[0].name).split())
    assert list_audited_changes(cluster) == before


def test_secret_update_can_change_the_overlap_period_and_rotation_interval_together(site):
    """The overlap period, in which the old and new versions are both valid, must fit into the
    rotation interval. If it were checked against the old interval, a valid update would be refused.
    """
    _, ada = site
    ada.ok("secret", "create", "both", "--generate", "hex", "--rotate-every", "2h")
    for hours, period in (
        (5, "--rotate-every=9h"),
        (1, "--rotate-every=2h"),
        (7, "--rotate-every-rm"),
    ):
        ada.ok("secret", "update", "both", f"--overlap={hours}h", period)
        assert ada.json("secret", "inspect", "both")["overlap_s"] == hours * 3600


def test_node_update_lists_exactly_the_service_tasks_that_it_removes(site):
    cluster, ada = site
    (agent,) = cluster.agents
    update = ("node", "update", agent.name)
    ada.ok(*update, "--label-add", "env=prod")
    ada.ok("secret", "create", "prod", "--generate", "hex", *CONFINE.split())
    ada.ok("secret", "create", "any", "--generate", "hex")
    ada.ok("service", "create", "confined", "--secret", "prod")
    ada.ok("service", "create", "bound", "--secret", "any", "--constraint", "node.labels.env==prod")
    ada.ok("service", "create", "free", "--secret", "any")

    def list_ending_tasks(*flags):
        return [task["service"] for task in ada.json(*update, *flags, "--dry-run")["tasks"]]

    before = list_audited_changes(cluster)
    assert "no task ends" in ada.ok(*update, "--label-add", "zone=a", "--dry-run")
    assert list_ending_tasks("--label-rm", "env") == ["bound", "confined"]
    assert list_ending_tasks("--availability", "drain") == ["bound", "confined", "free"]
    assert list_ending_tasks("--label-rm", "env", "--reserve", "team=blue") == [
        "bound",
        "confined",
        "free",
    ]
    assert list_audited_changes(cluster) == before

    done = ada.run(*update, "--label-rm", "env")
    assert done.code == 0
    assert done.stdout == f"node {agent.name} updated\n"
    assert [line.split()[2] for line in done.stderr.splitlines()] == ["bound", "confined"]
    wait_until(lambda: not (agent.read("bound", "any") or agent.read("confined", "prod")), "wiped")
    assert agent.read("free", "any")
