"""An upgraded agent restricts the world-readable mounts of 0.6.0, as the changelog describes."""

import shlex
import subprocess

import pytest

from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.documentation.how_to_pages import read_page_commands
from tests.harness.release.releases import NEW, V6, ReleaseCluster, switch_release

pytestmark = [pytest.mark.needs_root, pytest.mark.long]

OWNER, GROUP, NOBODY = 33, 34, 65_534


def test_only_the_configured_owner_and_group_can_read_a_secret_file_after_agent_upgrade():
    find, name_group = read_page_commands("../../CHANGELOG#upgrade-to-070")
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        node = site.add_agent(V6)
        cluster.create_secret("db", b"value")
        site.admin.ok("service", "create", "shop", "--secret", "source=db,uid=33,mode=0444")
        site.admin.ok("service", "create", "closed", "--secret", "db")

        def list_open():
            command = find.replace("/run/strongroom-agent", str(node.run_dir))
            return subprocess.check_output(["sh", "-c", command], text=True).split()

        def can_read(account):
            ids = {"user": account, "group": account, "extra_groups": ()}
            done = subprocess.run(
                ["cat", "db"], cwd=node.mount("shop"), capture_output=True, check=False, **ids
            )
            return done.stdout == b"value"

        assert list_open() == [str(node.mount("shop"))]
        site.admin.ok(*shlex.split(name_group)[1:])
        assert can_read(NOBODY)

        node.stop()
        switch_release(node, NEW)
        node.start()
        wait_until(lambda: not list_open(), "the agent has adopted the mount")
        assert list(filter(can_read, (OWNER, GROUP, NOBODY))) == [OWNER, GROUP]
