"""Agents reconnect without help after their certificates became invalid while they were off."""

from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest

from tests.harness.clusters.running import (
    AgentProcess,
    Process,
    RunningCluster,
    running_cluster,
    wait_until,
)
from tests.harness.host.faketime import ONLY_THE_DATE, require_faketime


@pytest.fixture(scope="module")
def cluster() -> Iterator[RunningCluster]:
    """Three managers on etcd and three agents."""
    require_faketime()
    with running_cluster(managers=3, agents=3, engine="etcd") as running:
        yield running


def _set_clock_offset(process: Process, offset: str) -> None:
    """Make `process` run with its clock shifted by `offset` when it is next started.

    The etcd process that a manager starts is not affected.
    """
    process.env |= {
        "LD_PRELOAD": str(require_faketime()),
        "FAKETIME": offset,
        **ONLY_THE_DATE,
    }


def _has_value(agent: AgentProcess, value: bytes) -> bool:
    return agent.read("lasting", "lasting") == value


def test_agent_with_an_expired_certificate_reconnects_unless_its_node_was_removed(
    cluster: RunningCluster,
):
    """A node whose certificate expired while it was off proves its identity with its old key."""
    cluster.create_secret("lasting", b"one")
    cluster.create_service("lasting", 26_001, "lasting", **{"global": True})
    removed = cluster.agents[2]
    # A node whose first session opens late is no part of the service's rollout, and gets it too.
    for agent in cluster.agents:
        wait_until(partial(_has_value, agent, b"one"), f"{agent.name} has its file")
    removed.lose_power()
    cluster.ok("DELETE", f"/v1/nodes/{removed.name}")
    for agent in cluster.agents:
        agent.lose_power()
    for manager in cluster.managers:
        manager.kill()

    for process in (*cluster.agents, *cluster.managers):
        _set_clock_offset(process, "+21d")
    for process in (*cluster.agents, *cluster.managers):
        process.start()
    assert {manager.state() for manager in cluster.managers} == {"locked"}
    cluster.unlock_all()

    back = cluster.agents[:2]
    for agent in back:
        wait_until(partial(_has_value, agent, b"one"), f"{agent.name} mounts")
        assert "identity.expired" in agent.text()
        assert "identity.returned" in agent.text()
        expires = datetime.fromisoformat(cluster.node(agent.name)["certificate_expires_at"])
        assert expires > datetime.now(UTC) + timedelta(days=20), "the managers saw three weeks"
    cluster.rotate("lasting", b"two")
    assert [agent.read("lasting", "lasting") for agent in back] == [b"two", b"two"]
    wait_until(lambda: "identity.expired" in removed.text(), "the removed node tried")
    assert "identity.returned" not in removed.text()
    assert removed.read("lasting", "lasting") is None


@pytest.mark.long
def test_agents_replace_future_dated_certificates_after_a_clock_correction(
    cluster: RunningCluster,
) -> None:
    back, ahead = cluster.agents[:2], (*cluster.agents[:2], *cluster.managers)
    cluster.create_secret("ahead", b"one")
    cluster.create_service("ahead", 26_002, "ahead", **{"global": True})
    for process in ahead:
        process.stop()
        _set_clock_offset(process, "+22d")
    for process in ahead:
        process.start()
    cluster.unlock_all()
    for agent in back:
        wait_until(lambda agent=agent: "identity.returned" in agent.text(), "it has a certificate")
        agent.stop()
    for manager in cluster.managers:
        manager.stop()
    for process in ahead:
        _set_clock_offset(process, "+0d")
        process.start()
    cluster.unlock_all()
    for agent in back:
        wait_until(lambda agent=agent: "identity.not_yet_valid" in agent.text(), "it is noticed")
    cluster.rotate("ahead", b"two")
    for agent in back:
        wait_until(lambda agent=agent: agent.read("ahead", "ahead") == b"two", "it is in session")
