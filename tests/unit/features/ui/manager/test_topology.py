"""Tests the data for the web UI's diagram of nodes, services and secrets."""

import pytest

from strongroom.cluster.features.ui.manager import topology
from strongroom.cluster.features.ui.manager.deliveries import Deliveries
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import ADMIN, DEPLOYER
from tests.unit.control.operations.deliveries import deliver, lab
from tests.unit.dispatcher.lab import DispatchLab
from tests.unit.features.ui.manager.views import read_topology

__all__ = ["lab"]  # a fixture


async def test_topology_shows_the_newest_version_sent_to_a_node(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db", "key")
    (node,) = read_topology(lab)["nodes"]
    assert node["name"] == "node-of-red"
    assert node["state"] == "ready"
    assert node["since"] is not None
    assert node["services"] == [{"name": "red", "secrets": [], "more": 0}]
    await deliver(lab, node_id)
    await lab.rotate("db", b"second")
    await deliver(lab, node_id, ack=False)
    ((service,),) = (entry["services"] for entry in read_topology(lab)["nodes"])
    diagram = {
        entry["name"]: (entry["version"], entry["confirmed"]) for entry in service["secrets"]
    }
    assert diagram == {"db": (2, False), "key": (1, True)}


async def test_topology_says_how_many_services_and_secrets_were_left_out_for_lack_of_space(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topology, "MOST_SECRETS", 1)
    monkeypatch.setattr(topology, "SERVICES", 1)
    await deliver(lab, await lab.deploy_service("db", "key"))
    await lab.create_service("web", uid=22_000, gid=22_000, constraints=("node.name==node-of-red",))
    await lab.run_rounds(lab.duty())
    (node,) = read_topology(lab)["nodes"]
    (service,) = node["services"]
    assert node["more"] == 1
    assert len(service["secrets"]) == 1
    assert service["more"] == 1


async def test_topology_shows_down_and_recently_evicted_nodes(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    await lab.set_node_state(node_id, NodeState.DOWN)
    (node,) = read_topology(lab)["nodes"]
    assert node["state"] == "down"
    assert node["manager"] is None
    assert len(node["services"]) == 1
    await lab.evict(node_id)
    (node,) = read_topology(lab)["nodes"]
    assert node["state"] == "removed"
    assert [entry["name"] for entry in node["services"]] == ["red"]
    lab.clock.advance(topology.EVICTED_S)
    assert read_topology(lab)["found"] == 0
    assert read_topology(lab)["nodes"] == []


async def test_topology_groups_the_nodes_of_a_large_cluster(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topology, "DETAILED", 2)
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    await lab.join("idle")
    await lab.set_node_state(await lab.join("far"), NodeState.DOWN)
    assert read_topology(lab)["change"] is None
    await lab.rotate("db", b"second")

    def count_group_progress() -> tuple[int, int, int]:
        (group,) = read_topology(lab)["groups"]
        return group["nodes"], group["wanted"], group["reached"]

    assert count_group_progress() == (2, 1, 0)
    await deliver(lab, node_id)
    assert count_group_progress() == (2, 1, 1)
    diagram = read_topology(lab)
    assert diagram["change"] == {"secret": "db", "version": 2, "wanted": 1, "reached": 1}
    assert diagram["found"] == 3
    assert diagram["nodes"] == []
    assert diagram["away"] == ["far"]
    assert diagram["away_found"] == 1


async def test_deployer_may_not_read_the_topology(lab: DispatchLab) -> None:
    with pytest.raises(PermissionDenied):
        topology.TopologyReader(lab.requests).read(DEPLOYER)


async def test_topology_always_includes_failing_services_and_the_selected_secret(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topology, "MOST_SECRETS", 1)
    node_id = await lab.deploy_service("db", "key")
    await deliver(lab, node_id)
    for uid, name in enumerate(("api", "zoo"), 22_000):
        await lab.create_service(name, uid=uid, gid=uid)
    await lab.create_service("nowhere", uid=23_000, constraints=("node.name==other",))
    await lab.run_rounds(lab.duty())
    await lab.report_mounted("zoo", node_id, {}, error="no space")
    for name in ("db", "key"):
        diagram = read_topology(lab, services=2, secret=name.upper())
        failing, holder = diagram["nodes"][0]["services"]
        assert failing["name"] == "zoo"
        assert failing["error"] == "no space"
        assert [entry["name"] for entry in holder["secrets"]] == [name]
        assert diagram["chosen"] == {"nodes": 1, "services": 1, "name": name}
        assert diagram["waiting"] == ["nowhere"]
    assert read_topology(lab, secret="other")["chosen"] is None
    monkeypatch.setattr(topology, "DETAILED", 0)
    diagram = read_topology(lab, secret="key")
    assert diagram["failing"] == [{"service": "zoo", "node": "node-of-red", "error": "no space"}]
    assert diagram["change"] == {"secret": "key", "version": 1, "wanted": 1, "reached": 1}


async def test_deliveries_find_a_node_whatever_the_case(lab: DispatchLab) -> None:
    await deliver(lab, await lab.deploy_service("db"))
    assert (await Deliveries(lab.requests).matrix(ADMIN, node="RED"))["nodes"] == ["node-of-red"]
