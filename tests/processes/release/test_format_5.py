"""The warning that a rotation would lock out a program survives upgrades (store format 5)."""

import subprocess

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, V5, V6, V7, V8, ReleaseCluster, pair_with_current
from tests.harness.release.third_party import CredentialServer

pytestmark = pytest.mark.needs_root


def list_lockouts(site):
    findings = site.admin.json("status")["findings"]
    return [finding["why"] for finding in findings if finding["code"] == "lockout_expected"]


@pytest.mark.parametrize(("writer", "reader"), pair_with_current([V5, V6, V7, V8]), ids=str)
def test_warning_that_rotation_will_lock_out_an_application_survives_upgrade_and_downgrade(
    writer, reader
):
    with empty_cluster() as cluster:
        cluster.manager_flags = CredentialServer(cluster.base).install()
        earlier = reader if writer is NEW else writer
        site = ReleaseCluster.initialise(cluster, earlier, earlier)
        admin, (manager,), agent = site.admin, cluster.managers, site.add_agent(reader)
        if writer is NEW:
            site.restart(manager, NEW)
        admin.ok(
            "secret", "create", "db", "-", "--generate", "password", "--rotate-every", "30d",
            "--hook", "party", stdin=b"initial",
        )  # fmt: skip
        admin.ok("service", "create", "web", "--secret", "db")
        assert list_lockouts(site) == []
        argv = [
            agent.argv[0], "exec", "--service", "web", "--run-dir", str(agent.run_dir),
            "--secrets-as-env", "--", "/bin/sleep", "600",
        ]  # fmt: skip
        with subprocess.Popen(argv, env=agent.env) as program:
            try:
                (stored,) = wait_until(lambda: list_lockouts(site), "the program is reported")
                manager.stop()
                agent.kill()  # so that only the store can know of the program
            finally:
                program.terminate()
        site.start(manager, reader)
        admin.ok("key", "rotate")  # writes every record again
        (announced,) = list_lockouts(site)
        assert "sleep" in stored
        assert "sleep" in announced
