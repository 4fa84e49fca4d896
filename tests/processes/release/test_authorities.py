"""Certificate authorities are replaced while managers and agents run different releases."""

import time

import pytest

from strongroom.agent.membership.identity import DataDirectory
from tests.harness.clusters.running import Credential, empty_cluster, wait_until
from tests.harness.release.releases import MIXED, NEW, PREVIOUS, ReleaseCluster

pytestmark = pytest.mark.needs_root


@pytest.mark.parametrize(("manager", "agent"), MIXED, ids=str)
def test_agent_keeps_working_while_both_certificate_authorities_are_rotated(manager, agent):
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, manager, manager, "--service-ttl", "20s")
        node = site.add_agent(agent)
        site.admin.ok("secret", "create", "pw", "-", stdin=b"one")
        site.admin.ok("service", "create", "served", "--secret", "pw", "--certificate")
        before = node.read("served", "ca.crt"), Credential.load_from_node(node.data_dir).control
        both = [site.admin.start("ca", "rotate", role) for role in ("workload", "control")]
        number = 0
        while any(rotation.running for rotation in both):
            number += 1
            value = str(number).encode()
            site.admin.ok("secret", "rotate", "pw", "-", stdin=value)
            assert node.read("served", "pw") == value
            time.sleep(0.5)
        assert [rotation.wait() for rotation in both] == [0, 0], [
            rotation.text() for rotation in both
        ]
        after = node.read("served", "ca.crt"), Credential.load_from_node(node.data_dir).control
        assert number > 1
        assert after[0] != before[0]
        assert len(after[1]) == 1
        assert after[1] != before[1]


def test_root_ca_rotation_finishes_after_an_upgrade_of_the_manager():
    rotate = ("ca", "rotate", "root", "--yes")
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, PREVIOUS, PREVIOUS, "--service-ttl", "20s")
        admin, (manager,), node = site.admin, cluster.managers, site.add_agent(PREVIOUS)
        load_identity = DataDirectory(node.data_dir).fetch_identity
        old_roots = load_identity().bundle.roots
        node.stop()  # so that the rotation waits
        begun = admin.json(*rotate, "--detach")
        manager.stop()
        site.start(manager, NEW)
        assert admin.json(*rotate, "--detach")["id"] == begun["id"]
        node.start()
        admin.ok(*rotate)
        wait_until(lambda: load_identity().bundle.roots != old_roots, "the node has the new root")
        admin.ok("service", "create", "red", "--certificate")
        assert node.read("red", "tls.crt")
