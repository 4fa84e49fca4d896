"""Services with much secret data must not disconnect a node or crash its memory-limited agent.

The limit is `ulimit -d 200000`. With `SCALE=10`, the tests create ten times as many services;
docs/design/sizing.md has those results.
"""

import os
from collections.abc import Iterator

import pytest

from tests.harness.clusters import large_services as large
from tests.harness.clusters.running import AgentProcess, RunningCluster, running_cluster, wait_until

pytestmark = [pytest.mark.needs_root, pytest.mark.threat("T-112")]

SCALE = int(os.environ.get("SCALE", "1"))
MIB = 1024 * 1024


@pytest.fixture
def cluster(record_property) -> Iterator[RunningCluster]:
    """A cluster with one node. Its agent is stopped, and will have limited memory once started.

    The node already has a small service, `pay`, so that tests can check that adding very large
    services does not disturb it.
    """
    with running_cluster(agents=1) as running:
        (agent,) = running.agents
        running.create_secret("key", b"first")
        running.create_service("pay", 23_301, "key")
        agent.stop()
        large.limit_data(agent, 200_000)
        yield running
        record_property("agent_peak_memory", large.read_peak_memory(agent))


def restart(agent: AgentProcess) -> None:
    agent.kill()
    agent.start()


def await_error(cluster: RunningCluster, service: str) -> str:
    return wait_until(
        lambda: large.fetch_task_error(cluster, service), f"{service} fails", large.TIMEOUT_S
    )


def test_secrets_exceeding_the_message_size_limit_are_delivered_before_and_after_a_restart(
    cluster: RunningCluster,
) -> None:
    (agent,) = cluster.agents
    agent.start()
    names = large.create_wide(cluster, 25 * SCALE)
    large.await_wide(agent, names, b"x")
    generations = [(agent.mount(name) / "..data").readlink() for name in names]

    restart(agent)
    large.rotate_bystander(cluster, agent, b"second")
    assert [(agent.mount(name) / "..data").readlink() for name in names] == generations
    assert not any(large.fetch_task_error(cluster, name) for name in names)


def test_service_too_large_for_its_tmpfs_gets_no_secrets_and_does_not_affect_others(
    cluster: RunningCluster,
) -> None:
    (agent,) = cluster.agents
    agent.start()
    names = [f"heavy{number}" for number in range(1 if SCALE == 1 else 8)]
    for name in names:
        large.create_heavy(cluster, name, 9 if SCALE == 1 else 64)
    for value in (b"second", b"third"):
        for name in names:
            assert "size_bytes of this node is 4194304" in await_error(cluster, name)
        large.rotate_bystander(cluster, agent, value)
        restart(agent)
    large.rotate_bystander(cluster, agent, b"fourth")
    assert cluster.ok("GET", "/v1/secrets/heavy0-0/where")["receipts"] == []


def test_services_exceeding_the_nodes_memory_budget_fail_until_space_is_freed(
    cluster: RunningCluster,
):
    (agent,) = cluster.agents
    settings = agent.base / "agent.toml"
    settings.write_text(f"budget_bytes = {10 * SCALE * MIB}\n")
    agent.argv += ["--config", str(settings)]
    agent.start()
    names = [f"heavy{number}" for number in range(6 * SCALE)]
    for name in names:
        large.create_heavy(cluster, name, 4)

    def has_files(name: str) -> bool:
        return agent.read(name, f"{name}-3") == large.make_large_value(f"{name}-3")

    def all_have_files_or_error() -> bool:
        assert agent.running
        return all(has_files(name) or large.fetch_task_error(cluster, name) for name in names)

    wait_until(all_have_files_or_error, "each service has its files or an error", large.TIMEOUT_S)
    mounted = list(filter(has_files, names))
    failed = [name for name in names if name not in mounted]
    assert 8 * SCALE * MIB * 0.9 < len(mounted) * 4 * large.LARGEST_VALUE <= 10 * SCALE * MIB
    assert all("budget" in large.fetch_task_error(cluster, name) for name in failed)
    attempts = agent.text().count("mount.failed")
    large.rotate_bystander(cluster, agent, b"second")
    assert agent.text().count("mount.failed") == attempts, "no failed service was tried again"

    cluster.ok("DELETE", f"/v1/services/{mounted.pop()}")
    mounted.append(wait_until(lambda: next(filter(has_files, failed), ""), "one takes the space"))
    wait_until(lambda: not large.fetch_task_error(cluster, mounted[-1]), "its error is gone")

    settings.write_text(f"budget_bytes = {MIB}\n")
    restart(agent)
    large.rotate_bystander(cluster, agent, b"third")
    assert all(map(has_files, mounted))
    assert not any(large.fetch_task_error(cluster, name) for name in mounted)


def test_memory_limited_agent_receives_many_large_secrets_again_after_a_reboot(
    cluster: RunningCluster,
) -> None:
    (agent,) = cluster.agents
    agent.start()
    names = [f"heavy{number}" for number in range(5 * SCALE)]
    for name in names:
        large.create_heavy(cluster, name, 7)
    agent.lose_power()
    agent.start()
    for name in names:
        large.await_file(agent, name, f"{name}-6", large.make_large_value(f"{name}-6"))
    large.rotate_bystander(cluster, agent, b"second")
    assert "no memory" not in agent.text()
