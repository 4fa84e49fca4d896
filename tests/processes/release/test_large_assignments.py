"""Services with much secret data work when managers and agents run different releases."""

import pytest

from tests.harness.clusters import large_services as large
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import MIXED, ReleaseCluster

pytestmark = pytest.mark.needs_root


@pytest.mark.parametrize(("manager", "release"), MIXED, ids=str)
def test_large_values_are_delivered_again_after_node_reboot(manager, release) -> None:
    """After a reboot, a node must fetch the secrets of all its services at once. One service in
    this test has more data than fits in its tmpfs, and its failure must not block the others.
    """
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, manager, manager)
        agent = site.add_agent(release)
        cluster.create_secret("key", b"first")
        cluster.create_service("pay", 23_301, "key")
        names = [f"heavy{number}" for number in range(4)]
        for name in names:
            large.create_heavy(cluster, name, 4)
        large.create_heavy(cluster, "huge", 9)
        agent.lose_power()
        agent.start()
        for name in names:
            large.await_file(agent, name, f"{name}-3", large.make_large_value(f"{name}-3"))
        wait_until(lambda: "its files need" in large.fetch_task_error(cluster, "huge"), "it fails")
        large.rotate_bystander(cluster, agent, b"second")
        assert not any(large.fetch_task_error(cluster, name) for name in names)
