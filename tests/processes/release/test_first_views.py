"""The overview of a secret and the names of rollouts need nothing that older managers lack."""

from strongroom.cluster.cli.main import main
from tests.harness.clusters.running import empty_cluster
from tests.harness.fakes.screen import capture_screen
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster, ReleaseShell


def test_secret_overview_and_names_of_rollouts_work_at_a_manager_of_the_previous_release():
    with empty_cluster("sqlite") as cluster:
        site = ReleaseCluster.initialise(cluster, PREVIOUS, PREVIOUS)
        site.add_agent(PREVIOUS)
        site.admin.ok("secret", "create", "db", "--generate", "hex", "--rotate-every", "30d")
        site.admin.ok("service", "create", "web", "--secret", "db")
        admin = ReleaseShell(site.admin.home, NEW)
        slowly = ("--update-canary", "1", "--update-monitor", "1h", "--detach")
        admin.ok("secret", "rotate", "db", *slowly, stdin=b"two")
        admin.ok("rollout", "pause", "db")
        rollout = admin.json("rollout", "inspect", "db")["id"]
        assert admin.json("rollout", "inspect", rollout[:6])["state"] == "paused"

        with capture_screen(200, **admin.env) as screen:
            assert main(["secret", "inspect", "db"]) == 0
    shown = "\n".join(screen.lines())
    assert " on 1 node (n1)." in shown
    assert f"is paused; see `strongroom rollout inspect {rollout}`" in shown
    assert "Rotates every 30d" in shown
    assert "May be used by admin." in shown
