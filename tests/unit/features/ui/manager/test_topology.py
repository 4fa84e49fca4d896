"""The cluster as its picture shows it."""

import pytest

from strongroom.cluster.features.ui.manager import topology
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import DEPLOYER
from tests.unit.control.operations.deliveries import deliver, lab
from tests.unit.dispatcher.lab import DispatchLab
from tests.unit.features.ui.manager.views import shown

__all__ = ["lab"]  # a fixture


async def test_a_node_has_the_newest_version_that_was_sent(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db", "key")
    (node,) = shown(lab)["nodes"]
    assert node["name"] == "node-of-red"
    assert node["state"] == "ready"
    assert node["since"] is not None
    assert node["services"] == [{"name": "red", "secrets": [], "more": 0}]
    await deliver(lab, node_id)
    await lab.rotate("db", b"second")
    await deliver(lab, node_id, ack=False)
    ((service,),) = (one["services"] for one in shown(lab)["nodes"])
    seen = {one["name"]: (one["version"], one["confirmed"]) for one in service["secrets"]}
    assert seen == {"db": (2, False), "key": (1, True)}


async def test_what_is_too_much_for_a_picture_is_counted(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topology, "MOST_SECRETS", 1)
    monkeypatch.setattr(topology, "SERVICES", 1)
    await deliver(lab, await lab.deploy_service("db", "key"))
    await lab.create_service("web", uid=22_000, gid=22_000, constraints=("node.name==node-of-red",))
    await lab.run_rounds(lab.duty())
    (node,) = shown(lab)["nodes"]
    (service,) = node["services"]
    assert node["more"] == 1
    assert len(service["secrets"]) == 1
    assert service["more"] == 1


async def test_nodes_that_are_cut_off_or_evicted_are_said_to_be(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    await lab.set_node_state(node_id, NodeState.DOWN)
    (node,) = shown(lab)["nodes"]
    assert node["state"] == "down"
    assert node["manager"] is None
    assert len(node["services"]) == 1
    await lab.evict(node_id)
    (node,) = shown(lab)["nodes"]
    assert node["state"] == "evicted"
    assert [one["name"] for one in node["services"]] == ["red"]
    lab.clock.advance(topology.EVICTED_S)
    assert shown(lab)["found"] == 0
    assert shown(lab)["nodes"] == []


async def test_many_nodes_are_shown_in_groups(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(topology, "DETAILED", 2)
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    await lab.join("idle")
    await lab.set_node_state(await lab.join("far"), NodeState.DOWN)
    assert shown(lab)["change"] is None
    await lab.rotate("db", b"second")

    def counted() -> tuple[int, int, int]:
        (group,) = shown(lab)["groups"]
        return group["nodes"], group["wanted"], group["reached"]

    assert counted() == (2, 1, 0)
    await deliver(lab, node_id)
    assert counted() == (2, 1, 1)
    seen = shown(lab)
    assert seen["change"] == {"secret": "db", "version": 2, "wanted": 1, "reached": 1}
    assert seen["found"] == 3
    assert seen["nodes"] == []
    assert seen["away"] == ["far"]
    assert seen["away_found"] == 1


async def test_only_readers_of_nodes_see_it(lab: DispatchLab) -> None:
    with pytest.raises(PermissionDenied):
        topology.TopologyReader(lab.requests).read(DEPLOYER)


async def test_what_fails_and_what_was_chosen_is_never_left_out(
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
        seen = shown(lab, services=2, secret=name)
        failing, holder = seen["nodes"][0]["services"]
        assert failing["name"] == "zoo"
        assert failing["error"] == "no space"
        assert [one["name"] for one in holder["secrets"]] == [name]
        assert seen["chosen"] == {"nodes": 1, "services": 1}
        assert seen["waiting"] == ["nowhere"]
    assert shown(lab, secret="other")["chosen"] is None
    monkeypatch.setattr(topology, "DETAILED", 0)
    seen = shown(lab, secret="key")
    assert seen["failing"] == [{"service": "zoo", "node": "node-of-red", "error": "no space"}]
    assert seen["change"] == {"secret": "key", "version": 1, "wanted": 1, "reached": 1}
