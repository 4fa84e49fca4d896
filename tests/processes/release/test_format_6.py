"""CA changes in progress (store format 6) survive an upgrade or a downgrade of the manager."""

import pytest

from strongroom.agent.membership.identity import DataDirectory
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, V7, V8, ReleaseCluster, pair_with_current

pytestmark = [
    pytest.mark.needs_root,
    pytest.mark.parametrize(("writer", "reader"), pair_with_current([V7, V8]), ids=str),
]


def test_recorded_expiry_time_of_service_certificates_survives_upgrade_and_downgrade(
    writer, reader
):
    """After the certificate lifetime is reduced, certificates issued earlier stay valid.

    The manager records when the last of them expires.
    """
    reduce = ("ca", "update", "--service-ttl", "10m")
    earlier = reader if writer is NEW else writer
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, earlier, earlier)
        admin, (manager,) = site.admin, cluster.managers
        site.add_agent(earlier)
        site.restart(manager, writer)
        end = admin.json(*reduce)["longer_certificates_end_at"]
        assert end
        site.restart(manager, reader)
        admin.ok("key", "rotate")  # writes every record again
        assert admin.json(*reduce)["longer_certificates_end_at"] == end


def test_root_ca_rotation_finishes_after_upgrade_or_downgrade(writer, reader):
    rotate = ("ca", "rotate", "root", "--yes")
    earlier = reader if writer is NEW else writer
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, earlier, earlier, "--service-ttl", "20s")
        admin, (manager,), node = site.admin, cluster.managers, site.add_agent(writer)
        load_identity = DataDirectory(node.data_dir).fetch_identity
        old_roots = load_identity().bundle.roots
        node.stop()  # so that the rotation waits
        site.restart(manager, writer)
        begun = admin.json(*rotate, "--detach")
        site.restart(manager, reader)
        assert admin.json(*rotate, "--detach")["id"] == begun["id"]
        node.start()
        admin.ok(*rotate)
        wait_until(lambda: load_identity().bundle.roots != old_roots, "the node has the new root")
        admin.ok("service", "create", "red", "--certificate")
        assert node.read("red", "tls.crt")
