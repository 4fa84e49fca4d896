"""`service update` lists and previews its changes with a manager of the previous release."""

import shlex

from tests.harness.clusters.running import empty_cluster
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster


def test_service_update_can_be_previewed_and_rolled_back_with_a_manager_of_the_previous_release():
    with empty_cluster() as cluster:
        admin = ReleaseCluster.initialise(cluster, PREVIOUS, NEW).admin
        admin.ok("secret", "create", "db", "-", stdin=b"one")
        admin.ok("service", "create", "web", "--secret=db", "--label=a=b", "--global", "--detach")
        before = admin.json("service", "inspect", "web")
        update = ("service", "update", "web", "--secret-rm=db", "--replicas=2", "--detach")
        lines = ["detached secret: db", "changed setting: replicas global -> 2"]
        assert admin.ok(*update, "--dry-run").splitlines()[:-1] == lines
        assert admin.json("service", "inspect", "web") == before

        *changes, undo = admin.run(*update).stderr.replace("strongroom: ", "").splitlines()
        assert changes == lines
        assert undo == "to undo: strongroom service rollback web"
        back = admin.ok("service", "rollback", "web", "--dry-run")
        assert back.startswith("attached secret: db\nchanged setting: replicas 2 -> global\n")
        admin.ok("service", "rollback", "web", "--detach")
        assert admin.json("service", "inspect", "web")["spec"] == before["spec"]
        assert admin.run("service", "update", "web", "--label=a=b", "--detach").stderr == ""

        undo = admin.run("service", "rm", "web").stderr.partition("to undo: strongroom ")[2]
        admin.ok(*shlex.split(undo), "--detach")
        assert admin.json("service", "inspect", "web")["spec"] == before["spec"]
