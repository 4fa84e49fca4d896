"""Tests the reports on which nodes have, or once had, a secret."""

from datetime import timedelta

import pytest

from strongroom.cluster.control.operations.exposure import ROWS
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.delivery.receipts import (
    RECEIPT_RETENTION_S,
    held_versions,
    must_rotate,
)
from strongroom.cluster.dispatcher.assignments import assignments_of
from strongroom.cluster.features.ui.manager import deliveries
from strongroom.cluster.features.ui.manager.deliveries import Deliveries
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.errors import NodeNotFound, PermissionDenied, SecretNotFound
from strongroom.cluster.protocol.ids import ManagerId, NodeId, SecretId, ServiceId, VersionNumber
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.deliveries import ReceiptRecord, receipt_id
from strongroom.cluster.store.records.members import NodeState
from strongroom.cluster.store.view import Stored, View
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, build_operator
from tests.unit.control.operations.deliveries import PAIR, deliver, get_receipts, lab
from tests.unit.dispatcher.lab import DispatchLab

__all__ = ["lab"]  # fixtures


async def test_secret_where_command_lists_versions_nodes_and_services(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    issued_at = lab.clock.now()
    await deliver(lab, node_id, ack=False)
    (row,) = get_receipts(await lab.exposure.where(AUDITOR, "db"))
    assert row["version"] == 1
    assert row["version_state"] == "primary"
    assert row["live"] is True
    assert row["node"] == "node-of-red"
    assert row["node_state"] == "ready"
    assert row["service"] == "red"
    assert row["acked_at"] is None
    assert row["held"] is True
    lab.clock.advance(60)
    await deliver(lab, node_id)
    await lab.rotate("db", b"second")
    await deliver(lab, node_id)
    response = await lab.exposure.where(AUDITOR, "db")
    second, first = get_receipts(response)
    assert second["version"] == 2
    assert first["version"] == 1
    assert str(first["since"]).startswith(issued_at.isoformat()[:19])
    assert first["acked_at"] is not None
    assert first["dropped_at"] is not None
    assert first["held"] is False
    assert second["held"] is True
    assert response["versions"] == [
        {
            "version": 2,
            "state": "primary",
            "live": True,
            "issued": 1,
            "acknowledged": 1,
            "held": 1,
        },
        {
            "version": 1,
            "state": first["version_state"],
            "live": first["live"],
            "issued": 1,
            "acknowledged": 1,
            "held": 0,
        },
    ]
    assert [row["version"] for row in get_receipts(await lab.exposure.where(AUDITOR, "db", 1))] == [
        1
    ]


async def test_table_of_which_node_has_which_secret_is_paginated_on_both_axes(
    lab: DispatchLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(deliveries, "NODES", 1)
    await deliver(lab, await lab.deploy_service("db", "key"))
    await deliver(lab, await lab.deploy_service("mail", service="web"))
    whole = await Deliveries(lab.requests).matrix(AUDITOR, limit=10)
    assert whole["nodes"] == ["node-of-red"]
    assert whole["nodes_found"] == 2
    assert whole["next"] is None
    assert whole["nodes_next"] == "node-of-red"
    second = await Deliveries(lab.requests).matrix(AUDITOR, limit=10, nodes_after="node-of-red")
    assert second["nodes"] == ["node-of-web"]
    assert second["nodes_next"] is None
    first = await Deliveries(lab.requests).matrix(AUDITOR, limit=1)
    assert first["next"] == "db"
    assert len(get_matrix_rows(first)) == 1
    searched = await Deliveries(lab.requests).matrix(AUDITOR, limit=10, node="web")
    assert searched["nodes"] == ["node-of-web"]
    held = {
        str(row["name"]): [row["node"] for row in get_receipts(row)]
        for row in get_matrix_rows(searched)
    }
    assert held == {"db": [], "key": [], "mail": ["node-of-web"]}
    (key,) = get_matrix_rows(await Deliveries(lab.requests).matrix(AUDITOR, limit=10, prefix="k"))
    assert key["name"] == "key"
    assert key["must_rotate"] == ""


async def test_secret_where_command_is_paginated_by_node(lab: DispatchLab) -> None:
    await deliver(lab, await lab.deploy_service("db"))
    node_id = await lab.join("node-of-web")
    await lab.create_service(
        "web", "db", uid=22_000, gid=22_000, constraints=("node.name==node-of-web",)
    )
    await lab.run_rounds(lab.duty())
    await deliver(lab, node_id)

    async def page(**query: str) -> tuple[list[object], object, object]:
        response = await lab.exposure.where(AUDITOR, "db", nodes=1, **query)
        assert response["versions"] == (await lab.exposure.where(AUDITOR, "db"))["versions"]
        names = [row["node"] for row in get_receipts(response)]
        return names, response["nodes_found"], response["nodes_next"]

    assert await page() == (["node-of-red"], 2, "node-of-red")
    assert await page(nodes_after="node-of-red") == (["node-of-web"], 2, None)
    assert await page(node="web") == (["node-of-web"], 1, None)


async def test_delivery_matrix_hides_secrets_outside_a_deployers_scope(lab: DispatchLab) -> None:
    await deliver(lab, await lab.deploy_service("db"))
    outsider = build_operator("eve", Role.DEPLOYER, team="blue")
    assert (await Deliveries(lab.requests).matrix(outsider, limit=10))["secrets"] == []
    assert (await Deliveries(lab.requests).matrix(outsider, limit=10))["nodes"] == []


def get_matrix_rows(response: dict[str, object]) -> list[dict[str, object]]:
    assert isinstance(response["secrets"], list)
    return response["secrets"]


async def test_delivery_receipt_keeps_its_first_delivery_time_across_redeliveries(lab: DispatchLab):
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    (first,) = get_receipts(await lab.exposure.where(AUDITOR, "db"))
    (service_id,) = assignments_of(lab.view, node_id)
    for _ in range(2):
        await lab.receipts.acknowledge(node_id, wire.Ack(PAIR, (), (service_id,)), {})
        lab.clock.advance(60)
        await deliver(lab, node_id)
    (again,) = get_receipts(await lab.exposure.where(AUDITOR, "db"))
    assert again["since"] == first["since"]
    assert again["issued_at"] != first["issued_at"]


async def test_report_of_secrets_a_node_received_survives_its_eviction_and_deletion(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db", "key")
    await deliver(lab, node_id)
    await lab.evict(node_id)
    response = await lab.exposure.of_node(AUDITOR, "node-of-red")
    assert response["id"] == node_id
    assert response["state"] == "removed"
    assert response["evicted_at"] is not None
    assert response["versions"] == 2
    assert response["live"] == 2
    assert response["held"] == 2
    lab.clock.advance(timedelta(days=30))
    for _ in range(2):
        await lab.run_rounds(lab.duty(), rounds=1)
    assert lab.view.nodes.get(node_id) is None
    for name in ("node-of-red", "NODE-OF-RED", node_id):
        later = await lab.exposure.of_node(AUDITOR, name)
        assert later["id"] == node_id
        assert later["name"] == "node-of-red"
        assert later["state"] == "removed"
        assert [row["secret"] for row in get_receipts(later)] == ["db", "key"]


async def test_reused_node_name_refers_to_the_current_node(lab: DispatchLab) -> None:
    old = await lab.deploy_service("db")
    await deliver(lab, old)
    await lab.evict(old)
    new = await lab.join("node-of-red")
    response = await lab.exposure.of_node(AUDITOR, "node-of-red")
    assert response["id"] == new
    assert response["same_name"] == [old]
    assert get_receipts(response) == []
    assert len(get_receipts(await lab.exposure.of_node(AUDITOR, old))) == 1


async def test_report_on_an_evicted_node_shows_no_valid_secrets_once_they_are_rotated(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    await lab.evict(node_id)
    for value in (b"second", b"third"):
        await lab.rotate("db", value)
        await lab.run_rounds(lab.duty())
    response = await lab.exposure.of_node(AUDITOR, "node-of-red")
    assert response["versions"] == 1
    assert response["live"] == 0


async def test_delivery_receipts_of_a_removed_secret_are_shown_until_retention_ends(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    await lab.remove_service("red")
    await lab.receipts.record_wipe(node_id)
    await lab.secrets.remove(lab.context(), "db")
    response = await lab.exposure.where(AUDITOR, "db")
    assert response["removed"] is True
    assert response["name"] == "db"
    (row,) = get_receipts(response)
    assert row["version_state"] == "removed"
    assert row["live"] is False
    assert row["service_gone"] is True
    assert get_receipts(await lab.exposure.where(AUDITOR, str(response["id"]))) == [row]
    await lab.run_rounds(lab.duty(), rounds=1)
    lab.clock.advance(RECEIPT_RETENTION_S - 60)
    await lab.run_rounds(lab.duty(), rounds=1)
    assert len(lab.view.receipts) == 1
    lab.clock.advance(60)
    await lab.run_rounds(lab.duty(), rounds=1)
    assert len(lab.view.receipts) == 0
    with pytest.raises(SecretNotFound):
        await lab.exposure.where(AUDITOR, "db")


async def test_delivery_receipts_of_existing_versions_never_expire(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    await lab.evict(node_id)
    for _ in range(3):
        lab.clock.advance(timedelta(days=400))
        await lab.run_rounds(lab.duty(), rounds=1)
    assert len(lab.view.receipts) == 1


@pytest.mark.threat("T-34")
async def test_secret_still_counts_as_exposed_after_the_node_claims_to_have_wiped_it(
    lab: DispatchLab,
):
    node_id = await lab.deploy_service("db", "key")
    await deliver(lab, node_id)
    await lab.receipts.record_wipe(node_id)
    response = await lab.exposure.of_node(AUDITOR, "node-of-red")
    assert response["held"] == 0
    assert response["versions"] == 2
    assert response["live"] == 2, "what a node reports does not make a version safe"


async def test_secret_where_command_shows_down_and_removed_nodes(lab: DispatchLab) -> None:
    node_id = await lab.deploy_service("db")
    await deliver(lab, node_id)
    await lab.set_node_state(node_id, NodeState.DOWN)
    (row,) = get_receipts(await lab.exposure.where(AUDITOR, "db"))
    assert row["node_state"] == "down"
    await lab.evict(node_id)
    (row,) = get_receipts(await lab.exposure.where(AUDITOR, "db"))
    assert row["node_state"] == "removed"


async def test_deployer_may_ask_which_nodes_received_a_secret_only_for_their_own_secrets(
    lab: DispatchLab,
):
    await lab.create_secret("red-key", team="red")
    await lab.create_secret("blue-key", team="blue")
    await lab.join("n1")
    for principal in (ADMIN, AUDITOR, DEPLOYER):
        assert (await lab.exposure.where(principal, "red-key"))["receipts"] == []
    for name in ("blue-key", "no-such"):
        with pytest.raises(PermissionDenied):
            await lab.exposure.where(DEPLOYER, name)
    with pytest.raises(PermissionDenied):
        await lab.exposure.of_node(DEPLOYER, "n1")
    with pytest.raises(SecretNotFound):
        await lab.exposure.where(AUDITOR, "no-such")
    with pytest.raises(NodeNotFound):
        await lab.exposure.of_node(AUDITOR, "no-such")


async def test_exposure_reports_contain_no_secret_value(lab: DispatchLab) -> None:
    node_id = await lab.join("n1")
    await lab.secrets.create(lab.context(), "db", {}, SecretBytes(b"canary-4711"))
    await lab.create_service("red", "db")
    await lab.run_rounds(lab.duty())
    await deliver(lab, node_id)
    responses = (await lab.exposure.where(ADMIN, "db"), await lab.exposure.of_node(ADMIN, "n1"))
    assert all(get_receipts(response) for response in responses)
    assert "canary" not in str(responses)


def build_view_with_receipts(secret: str, count: int) -> View:
    view = View(str.encode)
    for number in range(count):
        ids = SecretId(secret), VersionNumber(1 + number % 2), NodeId(f"n{number}"), ServiceId("s")
        record = ReceiptRecord(
            id=receipt_id(*ids),
            secret_id=ids[0],
            version=ids[1],
            node_id=ids[2],
            service_id=ids[3],
            issued_at=0.0,
            issued_by=ManagerId("m1"),
        )
        view.put(Stored(record, 1, 1))
    return view


def test_delivery_receipts_are_indexed_by_secret() -> None:
    view = build_view_with_receipts("one", 40)
    assert len(view.receipts_of_secret(SecretId("one"))) == 40
    assert view.receipts_of_secret(SecretId("other")) == ()
    view.drop(next(iter(view.receipts.values())).record.kind, "one/1/n0/s")
    assert len(view.receipts_of_secret(SecretId("one"))) == 39
    assert held_versions(view, NodeId("n3")) == {"one": {2}}


async def test_truncated_delivery_report_still_counts_all_deliveries(lab: DispatchLab):
    await lab.create_secret("db")
    stored = lab.view.secret_by_name("db")
    assert stored is not None
    for receipt in build_view_with_receipts(stored.record.id, ROWS + 10).receipts.values():
        lab.view.put(receipt)
    response = await lab.exposure.where(build_operator("ada", ADMIN.role), "db")
    assert len(get_receipts(response)) == ROWS
    assert response["left_out"] == 10
    versions = response["versions"]
    assert isinstance(versions, list)
    assert sum(row["issued"] for row in versions) == ROWS + 10
    assert sum(row["version"] == 2 for row in get_receipts(response)) == ROWS // 2 + 5


async def test_secret_is_not_flagged_for_rotation_while_no_node_has_been_evicted(lab: DispatchLab):
    await lab.deploy_service("db")
    stored = lab.view.secret_by_name("db")
    assert stored is not None
    assert must_rotate(stored.record) == ""
    assert lab.secrets.inspect(AUDITOR, "db")["must_rotate"] == ""


@pytest.mark.threat("T-70")
async def test_secret_where_command_hides_other_teams_service_names_from_a_deployer(
    lab: DispatchLab,
):
    await lab.create_secret("db", team="red")
    node_id = await lab.join("n1")
    for uid, name in enumerate(("red", "blue"), 20_001):
        await lab.create_service(name, "db", labels={"team": name}, uid=uid)
    await lab.run_rounds(lab.duty())
    await deliver(lab, node_id)
    shown = get_receipts(await lab.exposure.where(DEPLOYER, "db"))
    assert [(row["node"], row["service"]) for row in shown] == [("n1", ""), ("n1", "red")]
    assert [row["service"] for row in get_receipts(await lab.exposure.where(AUDITOR, "db"))] == [
        "blue",
        "red",
    ]
    for name in ("red", "blue"):
        await lab.services.remove(lab.context(), name)
    assert get_receipts(await lab.exposure.where(DEPLOYER, "db"))[1]["service"] == "red"


async def test_earlier_secret_of_the_same_name_is_named_only_to_those_who_see_all(lab: DispatchLab):
    await deliver(lab, await lab.deploy_service("db"))
    old = await lab.exposure.where(AUDITOR, "db")
    assert old["same_name"] == []
    await lab.remove_service("red")
    await lab.secrets.remove(lab.context(), "db")
    await lab.create_secret("db", team="red")
    assert (await lab.exposure.where(AUDITOR, "db"))["same_name"] == [old["id"]]
    assert (await lab.exposure.where(DEPLOYER, "db"))["same_name"] == []
    assert len(get_receipts(await lab.exposure.where(AUDITOR, old["id"]))) == 1
    for _ in range(3):  # the receipts are closed, marked and deleted
        lab.clock.advance(RECEIPT_RETENTION_S + 7_200)
        await lab.run_rounds(lab.duty())
    assert (await lab.exposure.where(AUDITOR, "db"))["same_name"] == []


async def test_node_report_lists_its_services_and_a_search_for_it_ignores_case(lab: DispatchLab):
    await deliver(lab, await lab.deploy_service("db"))
    assert (await lab.exposure.of_node(AUDITOR, "node-of-red"))["services"] == ["red"]
    assert (await lab.exposure.where(AUDITOR, "db", nodes=5, node="OF-RED"))["nodes_found"] == 1
