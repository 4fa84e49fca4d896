"""Managers open the etcd data of earlier releases only with a compatible etcd version."""

import pytest

from tests.harness.clusters.running import empty_cluster
from tests.harness.release.comparison import find_regressions
from tests.harness.release.everything import VOLATILE_FIELDS, inspect_all_objects
from tests.harness.release.releases import (
    NEW,
    RELEASED,
    V1,
    Release,
    ReleaseCluster,
    switch_release,
)
from tests.harness.release.story import run_stories
from tests.harness.servers.etcd_versions import (
    expect_unlock_refusal,
    require_etcd_version,
    restart_with_etcd,
    write_etcd_wrapper,
)

pytestmark = pytest.mark.needs_root


@pytest.mark.parametrize("earlier", RELEASED, ids=str)
def test_upgraded_manager_refuses_to_jump_from_etcd_3_4_to_3_6(
    earlier: Release, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "tests.harness.release.releases.require_etcd", lambda: require_etcd_version("3.4")
    )
    with empty_cluster("etcd") as cluster:
        site = ReleaseCluster.initialise(cluster, earlier, earlier)
        cluster.create_secret("before", b"x")
        (manager,) = cluster.managers
        manager.stop()
        switch_release(manager, NEW)
        too_new = write_etcd_wrapper("3.6.14", cluster.base / "etcd-3.6")
        assert "first run etcd 3.5" in expect_unlock_refusal(manager, too_new, cluster.unlock_key)
        restart_with_etcd(manager, require_etcd_version("3.5"))
        manager.unlock(cluster.unlock_key)
        assert "before" in site.admin.ok("secret", "ls")


def test_cluster_of_release_0_1_0_on_etcd_3_6_upgrades_without_loss(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        "tests.harness.release.releases.require_etcd", lambda: require_etcd_version("3.6")
    )
    with empty_cluster("etcd") as cluster:
        site = ReleaseCluster.initialise(cluster, V1, V1)
        agent = site.add_agent(V1)
        run_stories(site, V1, only_changes=True)
        site.join_manager(V1)
        site.join_manager(V1)
        before = inspect_all_objects(site, V1)
        for manager in cluster.managers:
            site.restart(manager, NEW)
        assert site.admin.json("status")["engine"]["version"].startswith("3.6.")
        assert list(find_regressions(before, inspect_all_objects(site, V1), VOLATILE_FIELDS)) == []
        assert site.admin.json("audit", "verify")["whole"]
        site.admin.ok("secret", "rotate", "db-password", "-", "--timeout", "60s", stdin=b"after")
        assert agent.read("web", "db-password") == b"after"
        assert "install etcd 3.6" in expect_unlock_refusal(
            manager, require_etcd_version("3.5"), cluster.unlock_key
        )
