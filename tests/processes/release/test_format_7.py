"""A node's report of an invalid certificate (store format 7) survives an upgrade or a downgrade."""

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.host.faketime import build_faketime_environment
from tests.harness.release.releases import V8, ReleaseCluster, pair_with_current

pytestmark = pytest.mark.needs_root


def reports_invalid_certificate(site):
    findings = site.admin.json("status")["findings"]
    return any(finding["code"] == "certificate_invalid" for finding in findings)


@pytest.mark.parametrize(("writer", "reader"), pair_with_current([V8]), ids=str)
def test_invalid_certificate_is_reported_after_upgrade_or_downgrade(writer, reader):
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, V8, V8)
        (manager,), clock = cluster.managers, cluster.base / "clock"
        cluster.env = {**cluster.env, **build_faketime_environment(clock)}
        node = site.add_agent(writer)
        site.restart(manager, writer)
        site.admin.ok("service", "create", "red", "--certificate")
        clock.write_text("+2h")
        wait_until(lambda: reports_invalid_certificate(site), "the certificate has expired on n1")

        manager.stop()
        node.stop()  # so that the report can come only from the store
        site.start(manager, reader)
        site.admin.ok("key", "rotate")  # writes every record again
        assert reports_invalid_certificate(site)

        clock.write_text("+0")
        node.start()
        wait_until(lambda: not reports_invalid_certificate(site), "the report is withdrawn")
        wait_until(lambda: site.admin.run("status", "--check").code == 0, "the cluster is healthy")
