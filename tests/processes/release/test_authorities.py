"""Rotates the root CA and changes certificate lifetimes in a cluster that partly runs 0.6.0."""

import pytest

from strongroom.agent.membership.identity import DataDirectory
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, V6, ReleaseCluster, ReleaseShell, switch_release

pytestmark = [pytest.mark.needs_root, pytest.mark.long]

ROTATE = ("ca", "rotate", "root", "--yes", "--detach")
UPDATE = ("ca", "update", "--service-ttl", "2h")


def test_starting_root_ca_rotation_needs_upgraded_manager_and_agents():
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, V6, NEW, "--service-ttl", "20s")
        admin, (manager,), node = site.admin, cluster.managers, site.add_agent(V6)
        admin.ok("service", "create", "red", "--certificate")
        load_identity = DataDirectory(node.data_dir).fetch_identity
        old_roots, old_anchors = load_identity().bundle.roots, node.read("red", "ca.crt")
        for words in (ROTATE, UPDATE):
            assert "runs an earlier release" in admin.run(*words).stderr
        site.restart(manager, NEW)
        assert "n1 (0.6.0)" in admin.run(*ROTATE).stderr
        assert "upgrade finish" in admin.refused(1, *UPDATE)

        def start_agent(release):
            node.stop()
            switch_release(node, release)
            node.start()

        start_agent(NEW)
        wait_until(lambda: site.node("n1")["agent_version"] != "0.6.0", "the agent is upgraded")
        node.stop()
        admin.ok(*ROTATE)

        # The manual forbids a downgrade of the agent at this point; upgrading again repairs it.
        start_agent(V6)
        wait_until(lambda: "root certificate is not" in node.text(), "the old agent refuses")
        assert load_identity().bundle.roots == old_roots
        start_agent(NEW)

        site.restart(manager, V6)
        released = ReleaseShell(admin.home, V6)
        released.ok("ca", "rotate", "control")
        wait_until(lambda: not any(row["step"] for row in released.json("ca", "ls")), "both end")
        assert load_identity().bundle.roots != old_roots
        assert old_anchors not in node.read("red", "ca.crt")
        site.add_agent(V6, "n2")

        site.restart(manager, NEW)
        wait_until(lambda: admin.run("upgrade", "finish").code == 0, "the upgrade is finished")
        admin.ok(*UPDATE)
        admin.ok("service", "create", "blue", "--certificate", "--global")
