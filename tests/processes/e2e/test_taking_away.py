"""Test delivery and erasure with a real manager, when files are locked or an update is too
large."""

import pytest

from tests.harness.clusters.command_line import open_admin_shell
from tests.harness.clusters.large_services import fetch_task_error
from tests.harness.clusters.running import running_cluster, wait_until
from tests.harness.host.mounts import file_lease, find_value, release_lease

pytestmark = pytest.mark.needs_root


@pytest.fixture(scope="module")
def cluster():
    with running_cluster(agents=1) as running:
        yield running


@pytest.mark.threat("T-211")
def test_service_that_locks_its_secret_files_does_not_block_delivery_to_another_service(cluster):
    """If two services on a node share a secret, the agent copies it from one service to the other.

    A lock on the source file must not make the agent hang.
    """
    (agent,) = cluster.agents
    for name in ("a", "b", "c"):
        cluster.create_secret(name, name.encode())
    cluster.create_service("red", 20_001, "a", "b", "c")
    with file_lease(agent.mount("red") / "a") as a, file_lease(agent.mount("red") / "b") as b:
        cluster.create_service("blue", 20_002, "a", "b")
        cluster.rotate("c", b"next")
        release_lease(a)
        release_lease(b)
    assert [agent.read("blue", name) for name in "ab"] == [b"a", b"b"]
    assert [agent.read("red", name) for name in "abc"] == [b"a", b"b", b"next"]


@pytest.mark.threat("T-210")
def test_secret_detached_from_a_service_is_erased_even_if_the_service_update_fails(
    cluster,
):
    (agent,) = cluster.agents
    for name, value in {"old": b"hunter2", "other": b"stays", "large": 500_000 * b"x"}.items():
        cluster.create_secret(name, value)
    cluster.create_service("green", 20_003, "old", "other")
    added = [f"--secret-add=source=large,target=large{number}" for number in range(20)]
    open_admin_shell(cluster).ok(
        "service", "update", "green", "--detach", "--secret-rm", "old", *added
    )
    assert "size_bytes of this node" in wait_until(
        lambda: fetch_task_error(cluster, "green"), "it fails"
    )
    assert find_value(agent.mount("green"), b"hunter2") == set()
    assert agent.read("green", "other") == b"stays"
