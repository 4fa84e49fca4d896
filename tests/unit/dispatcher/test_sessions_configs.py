"""Configs are delivered to nodes by the same rules and code as secrets."""

import pytest

from strongroom.cluster.control.rules.delivery.receipts import RECEIPT_RETENTION_S, held_versions
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.exposure import Eviction
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import PermissionDenied, SecretNotFound
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import ADMIN, build_service_draft
from tests.unit.control.operations.deliveries import deliver, get_receipts
from tests.unit.dispatcher.deliveries import issue_secret
from tests.unit.dispatcher.lab import DispatchLab

WHERE = {"constraints": ("node.name==node-of-red",)}


async def deploy_with_references(lab: DispatchLab, *references: ReferenceDraft) -> NodeId:
    """Deploy a service that uses the secret `app`, and return the id of its node.

    `references` gives the service further secrets or configs. A config that is also named `app` is
    created for them to refer to.
    """
    node_id = await lab.deploy_service("app")
    await lab.configs.create(lab.context(), "app", {}, SecretBytes(b"plain"))
    secret = ReferenceDraft(source="app", target="z-secret")
    draft = build_service_draft("red", references=(secret, *references), **WHERE)
    await lab.services.update(lab.context(), "red", draft)
    await lab.run_rounds(lab.duty())
    return node_id


APP = ReferenceDraft(source="app", target="a-config", config=True, uid=7, mode="0444")


async def test_config_is_delivered_with_the_secrets_of_its_service(lab: DispatchLab) -> None:
    node_id = await deploy_with_references(lab, APP)
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        (service,) = snapshot.services
        shown = [
            (file.target, file.name, file.config, file.uid, file.mode) for file in service.files
        ]
        assert shown == [("a-config", "app", True, 7, 0o444), ("z-secret", "app", False, None, 288)]
        assert set(agent.link.values()) == {b"plain", b"app"}
        await agent.acknowledge(snapshot)
    (task,) = lab.services.tasks(ADMIN, "red")
    assert [reference["version_mounted"] for reference in task["references"]] == [1, 1]  # type: ignore[index,union-attr,call-overload]  # JSON


@pytest.mark.threat("T-53")
async def test_node_gets_a_config_only_while_its_task_refers_to_it(lab: DispatchLab) -> None:
    node_id = await deploy_with_references(lab)
    stranger = await lab.join("stranger")
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, node_id, "red", "a-config")
    async with lab.connect_agent(node_id) as agent, lab.connect_agent(stranger) as other:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        await other.acknowledge(await other.link.next(wire.Snapshot))
        draft = build_service_draft("red", references=(APP,), **WHERE)
        await lab.services.update(lab.context(), "red", draft)
        await agent.acknowledge(await agent.link.next(wire.Delta))
        assert b"plain" in agent.link.values()
        await other.wait_until_processed()
        assert other.link.values() == []
    assert await issue_secret(lab, node_id, "red", "a-config") == (1, b"plain")
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, stranger, "red", "a-config")
    await lab.services.update(lab.context(), "red", build_service_draft("red", **WHERE))
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, node_id, "red", "a-config")


async def test_fetch_by_name_returns_the_secret_if_a_config_has_the_same_name(lab: DispatchLab):
    node_id = await deploy_with_references(lab, APP)
    assert await issue_secret(lab, node_id, "red", "app") == (1, b"app")
    assert await issue_secret(lab, node_id, "red", "a-config") == (1, b"plain")


@pytest.mark.threat("T-53")
async def test_report_of_a_nodes_deliveries_distinguishes_configs_from_secrets(lab: DispatchLab):
    node_id = await deploy_with_references(lab, APP)
    await deliver(lab, node_id)
    found = get_receipts(await lab.exposure.of_node(ADMIN, "node-of-red"))
    shown = [(row["secret"], row["config"], row["live"]) for row in found]
    assert sorted(shown) == [("app", False, True), ("app", True, True)]
    (secret,) = get_receipts(await lab.exposure.where(ADMIN, "app"))
    assert secret["config"] is False
    # A config needs no rotation: an eviction marks, and rotates, secrets alone.
    response = await lab.evictions.evict(lab.context(), "node-of-red", Eviction(rotate=True))
    assert [row["secret"] for row in response.body["secrets"]] == ["app"]  # type: ignore[index,union-attr,call-overload]  # JSON


async def test_delivery_record_of_a_removed_config_is_kept_but_not_shown_as_a_secret(
    lab: DispatchLab,
) -> None:
    node_id = await lab.deploy_service("db")
    await lab.configs.create(lab.context(), "plain", {}, SecretBytes(b"plain"))
    draft = build_service_draft(
        "red", references=(ReferenceDraft(source="plain", config=True),), **WHERE
    )
    await lab.services.update(lab.context(), "red", draft)
    await deliver(lab, node_id)
    (config_id,) = held_versions(lab.view, node_id)
    await lab.run_rounds(lab.duty(), rounds=1)
    (held,) = lab.view.receipts_of_secret(config_id)
    assert held.record.config is True
    assert held.record.orphaned_at is None
    await lab.services.remove(lab.context(), "red")
    await lab.configs.remove(lab.context(), "plain")
    for name in ("plain", config_id):
        with pytest.raises(SecretNotFound):
            await lab.exposure.where(ADMIN, name)
    (row,) = get_receipts(await lab.exposure.of_node(ADMIN, "node-of-red"))
    assert row["version_state"] == "removed"
    assert row["live"] is False
    assert row["config"] is True
    for _ in range(2):
        await lab.run_rounds(lab.duty(), rounds=1)
        lab.clock.advance(RECEIPT_RETENTION_S)
    assert lab.view.receipts_of_secret(config_id) == ()
