"""Tests how operators list, inspect, update and remove nodes."""

import pytest

from strongroom.cluster.host.system import iso_time
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.errors import InvalidRequest, NodeNotFound, PermissionDenied
from strongroom.cluster.protocol.ids import ManagerId, NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
from strongroom.cluster.store.records.members import NodeState
from tests.unit.control.lab import AUDITOR, DEPLOYER, MANAGER, ControlLab


async def test_node_inspect_shows_its_state_and_how_strongly_it_protects_secrets(lab: ControlLab):
    node_id = await lab.join("n1", ready=False)
    assert lab.nodes.inspect(AUDITOR, "n1")["state"] == "unknown"
    await lab.set_node_state(node_id, NodeState.READY, strength="weak", mounts="given")
    shown = lab.nodes.inspect(AUDITOR, node_id)
    assert shown["name"] == "n1"
    assert shown["state"] == "ready"
    assert shown["strength"] == "weak"
    assert [node["name"] for node in lab.nodes.list(AUDITOR)["nodes"]] == ["n1"]
    assert lab.nodes.list(AUDITOR, name="1")["nodes"] != []
    assert lab.nodes.list(AUDITOR, name="2")["nodes"] == []


async def test_node_update_changes_labels_and_availability(lab: ControlLab) -> None:
    await lab.join("n1")
    response = await lab.nodes.update(
        lab.context(), "n1", NodeChange(add_labels={"zone": "a", "x": "1"}, availability="drain")
    )
    assert response.body["labels"] == {"zone": "a", "x": "1"}
    assert response.body["availability"] == "drain"
    response = await lab.nodes.update(lab.context(), "n1", NodeChange(remove_labels=["x"]))
    assert response.body["labels"] == {"zone": "a"}
    assert response.body["availability"] == "drain"
    with pytest.raises(InvalidRequest):
        await lab.nodes.update(lab.context(), "n1", NodeChange(add_labels={"a b": "c"}))


async def test_node_inspect_counts_unacknowledged_deliveries(lab: ControlLab) -> None:
    node_id = await lab.join("n1")
    now_s = lab.clock.now_s()
    shown = lab.nodes.inspect(AUDITOR, node_id)
    assert shown["unacknowledged"] == 0
    assert shown["unacknowledged_since"] is None
    for service, age_s, acked_at, dropped_at in (
        ("a", 5.0, None, None),
        ("b", 9.0, None, None),
        ("c", 20.0, now_s, None),
        ("d", 30.0, None, now_s),
    ):
        ids = SecretId("s"), VersionNumber(1), NodeId(node_id), ServiceId(service)
        await lab.write(
            ReceiptRecord(
                id=receipt_id(*ids), secret_id=ids[0], version=ids[1], node_id=ids[2],
                service_id=ids[3], issued_at=now_s - age_s, issued_by=ManagerId(MANAGER),
                acked_at=acked_at, dropped_at=dropped_at,
            )
        )  # fmt: skip
    shown = lab.nodes.inspect(AUDITOR, "n1")
    assert shown["unacknowledged"] == 2
    assert shown["unacknowledged_since"] == iso_time(now_s - 9.0)


async def test_removed_node_is_not_listed_but_its_record_is_kept(lab: ControlLab) -> None:
    node_id = await lab.join("n1")
    await lab.create_service("web")
    await lab.run_rounds(lab.duty())
    await lab.nodes.remove(lab.context(), "n1")
    assert lab.nodes.list(AUDITOR)["nodes"] == []
    assert len(lab.view.tasks) == 0
    stored = lab.view.nodes.get(node_id)
    assert stored is not None
    assert stored.record.revoked_at == lab.clock.now_s()
    for name in ("n1", node_id):
        with pytest.raises(NodeNotFound):
            await lab.nodes.remove(lab.context(), name)


async def test_deployers_do_not_see_nodes(lab: ControlLab) -> None:
    with pytest.raises(PermissionDenied):
        lab.nodes.list(DEPLOYER)
