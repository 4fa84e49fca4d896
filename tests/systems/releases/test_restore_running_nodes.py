"""After a restore, agents of earlier releases keep the values that the backup lacks."""

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, V1, V2, V3, Release, ReleaseCluster, ReleaseShell
from tests.processes.e2e.restoring import admit_node, restore, run_on_node

pytestmark = pytest.mark.needs_root


@pytest.mark.parametrize("release", [V1, V2], ids=str)
def test_legacy_agent_gets_no_updates_while_holding_secrets_missing_from_a_restored_backup(
    release: Release,
):
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, release, release)
        agent = site.add_agent(release)
        cluster.create_secret("db", b"old")
        cluster.create_service("web", 20_001, "db")
        site.restart(cluster.managers[0], NEW)
        ReleaseShell(site.admin.home, NEW).ok("backup", "create", "b")
        cluster.rotate("db", b"leaked")
        cluster.create_secret("key", b"\xff only here")
        cluster.create_service("late", 20_002, "key")

        admin = restore(site, site.admin.home / "b", "restored")
        wait_until(lambda: len(admin.json("backup", "lost")) == 2, "it is listed before admission")
        admin.ok("secret", "rotate", "db", "-", "--detach", stdin=b"fresh")
        admit_node(admin)
        (row,) = admin.json("backup", "lost")
        assert row["secret"] == ("key" if release is V2 else row["secret_id"])
        run_on_node(
            admin, agent, "strongroom-agent export late key | strongroom secret create key -"
        )
        assert agent.read("web", "db") == b"leaked"
        assert agent.read("late", "key") == b"\xff only here"

        admin.ok("backup", "lost", "--discard", row["secret"])
        wait_until(lambda: agent.read("web", "db") == b"fresh", "the store's value is in place")
        assert agent.read("late", "key") is None
        admin.ok("service", "create", "late", "--secret", "key")
        assert agent.read("late", "key") == b"\xff only here"


def test_restore_does_not_roll_back_a_secret_on_an_agent_of_release_0_3_0():
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        agent = site.add_agent(V3)
        for name in ("db", "other"):
            cluster.create_secret(name, b"old")
        site.admin.ok("service", "create", "web", "--secret", "db", "--secret", "other")
        site.admin.ok("backup", "create", "b")
        cluster.rotate("db", b"only here")

        admin = restore(site, site.admin.home / "b", "restored")
        admit_node(admin)
        admin.ok("secret", "rotate", "other", "-", "--detach", stdin=b"fresh")
        wait_until(lambda: agent.read("web", "other") == b"fresh", "the other file changes")
        assert agent.read("web", "db") == b"only here"
        admin.ok("backup", "lost", "--discard", "db")
        wait_until(lambda: agent.read("web", "db") == b"old", "the store's value is in place")
