"""Services with much secret data work when managers and agents run different releases.

Releases before 0.3.0 cannot split a node's assignments into several messages.
"""

import pytest

from tests.harness.clusters import large_services as large
from tests.harness.clusters.running import empty_cluster, wait_until
from tests.harness.release.releases import NEW, RELEASED, V1, V2, ReleaseCluster

pytestmark = pytest.mark.needs_root


def add_bystander(site: ReleaseCluster) -> None:
    site.cluster.create_secret("key", b"first")
    site.cluster.create_service("pay", 23_301, "key")


@pytest.mark.long
def test_agent_0_2_0_can_receive_more_secret_files_than_fit_in_one_message() -> None:
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, NEW, NEW)
        agent = site.add_agent(V2)
        add_bystander(site)
        names = large.create_wide(cluster, 25)
        large.await_wide(agent, names, b"x")
        devices = [agent.mount(name).stat().st_dev for name in names]
        agent.kill()
        agent.start()
        large.rotate_bystander(cluster, agent, b"second")
        cluster.ok("POST", "/v1/secrets/wide/versions", b"y")
        large.await_wide(agent, names, b"y")
        assert [agent.mount(name).stat().st_dev for name in names] == devices
        assert not any(large.fetch_task_error(cluster, name) for name in names)


@pytest.mark.parametrize(
    ("manager", "release"),
    [(NEW, V1), (V2, NEW), *((NEW, later) for later in RELEASED[2:])],
    ids=str,
)
def test_large_values_are_delivered_again_after_node_reboot(manager, release) -> None:
    """After a reboot, a node must fetch the secrets of all its services at once. One service in
    this test has more data than fits in its tmpfs, and its failure must not block the others.
    """
    with empty_cluster() as cluster:
        site = ReleaseCluster.initialise(cluster, manager, manager)
        agent = site.add_agent(release)
        add_bystander(site)
        names = [f"heavy{number}" for number in range(4)]
        for name in names:
            large.create_heavy(cluster, name, 4)
        large.create_heavy(cluster, "huge", 9)
        agent.lose_power()
        agent.start()
        for name in names:
            large.await_file(agent, name, f"{name}-3", large.make_large_value(f"{name}-3"))
        # Where both ends know the size of a mount, the manager refuses the service.
        reason = "its files need" if release in RELEASED[2:] else "is full"
        wait_until(lambda: reason in large.fetch_task_error(cluster, "huge"), "huge fails")
        large.rotate_bystander(cluster, agent, b"second")
        assert not any(large.fetch_task_error(cluster, name) for name in names)
