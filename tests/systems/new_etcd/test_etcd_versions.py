"""Managers open the etcd data of the previous release only with a compatible etcd version."""

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.comparison import find_regressions
from tests.harness.release.everything import REKEYED_FIELDS, inspect_all_objects
from tests.harness.release.releases import NEW, PREVIOUS, ReleaseCluster, switch_release
from tests.harness.release.story import run_story
from tests.harness.release.third_party import CredentialServer
from tests.harness.servers.etcd_versions import (
    expect_unlock_refusal,
    require_etcd_version,
    restart_with_etcd,
    write_etcd_wrapper,
)

pytestmark = pytest.mark.needs_root


def test_upgraded_manager_refuses_to_jump_from_etcd_3_4_to_3_6(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        "tests.harness.release.releases.require_etcd", lambda: require_etcd_version("3.4")
    )
    with empty_cluster("etcd") as cluster:
        site = ReleaseCluster.initialise(cluster, PREVIOUS, PREVIOUS)
        cluster.create_secret("before", b"x")
        (manager,) = cluster.managers
        manager.stop()
        switch_release(manager, NEW)
        too_new = write_etcd_wrapper("3.6.14", cluster.base / "etcd-3.6")
        assert "first run etcd 3.5" in expect_unlock_refusal(manager, too_new, cluster.unlock_key)
        restart_with_etcd(manager, require_etcd_version("3.5"))
        manager.unlock(cluster.unlock_key)
        assert "before" in site.admin.ok("secret", "ls")


def test_cluster_of_previous_release_on_etcd_3_6_upgrades_without_loss(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(
        "tests.harness.release.releases.require_etcd", lambda: require_etcd_version("3.6")
    )
    with empty_cluster("etcd") as cluster:
        cluster.manager_flags = CredentialServer(cluster.base).install()
        site = ReleaseCluster.initialise(cluster, PREVIOUS, PREVIOUS)
        agent = site.add_agent(PREVIOUS)
        run_story(site, only_changes=True)
        site.join_manager(PREVIOUS)
        site.join_manager(PREVIOUS)
        before = inspect_all_objects(site)
        for manager in cluster.managers:
            manager.stop()
            site.start(manager, NEW)
        wait_until(
            lambda: all(each.state() == "serving" for each in cluster.managers), "all serve again"
        )
        wait_until(lambda: site.node("n1")["state"] == "ready", "the agent is back")
        assert site.admin.json("status")["engine"]["version"].startswith("3.6.")
        changed = list(find_regressions(before, inspect_all_objects(site), REKEYED_FIELDS))
        assert changed == [f".status.format is {NEW.store_format} and was {PREVIOUS.store_format}"]
        assert site.admin.json("audit", "verify")["whole"]
        site.admin.ok("secret", "rotate", "db-password", "-", "--timeout", "60s", stdin=b"after")
        assert agent.read("web", "db-password") == b"after"
        assert "install etcd 3.6" in expect_unlock_refusal(
            manager, require_etcd_version("3.5"), cluster.unlock_key
        )
