"""Restricting a node's services or a secret's nodes stops deliveries even before tasks move."""

import pytest

from strongroom.cluster.control.rules.delivery import restrictions
from strongroom.cluster.dispatcher.confined_files import ConfinedFiles
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store.records.services import UpdatePolicy
from tests.unit.control.lab import ADMIN, build_service_draft
from tests.unit.control.operations.teams import PROD, confine, reserve
from tests.unit.dispatcher.deliveries import issue_secret


async def assert_withheld(lab, restrict):
    """Deploy a service, call `restrict`, and assert that its node is then refused its secret.

    The refusal must apply although the service's task is still on the node. Return the node's id.
    """
    node_id = await lab.join("n1")
    await lab.create_secret("db", b"hunter2")
    service = (await lab.create_service("red", "db", certificate=True)).record
    await lab.run_rounds(lab.duty())
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        await restrict()
        assert (await agent.link.next(wire.Delta)).removed == (service.id,)
        agent.link.send_as_agent(wire.ServiceSigningRequest(service.id, make_csr(new_key())))
        await agent.link.next(wire.ServiceCertificateRefused)
    async with lab.connect_agent(node_id) as agent:
        assert (await agent.link.next(wire.Snapshot)).services == ()
        assert agent.link.values() == []
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, node_id, "red", "db")
    assert lab.get_placed_nodes("red") == {"n1"}
    return node_id


@pytest.mark.control("T-140", without="cluster/control/rules/delivery/restrictions.py::accepts")
async def test_reserving_a_node_for_one_team_stops_secret_delivery_to_other_services_on_it(
    lab, monkeypatch
):
    node_id = await assert_withheld(lab, lambda: reserve(lab, "n1", "team=blue"))
    monkeypatch.setattr(restrictions, "accepts", lambda *_: True)
    assert await issue_secret(lab, node_id, "red", "db") == (1, b"hunter2")


@pytest.mark.control("T-142", without="cluster/control/rules/delivery/restrictions.py::may_hold")
async def test_running_task_stops_receiving_a_secret_that_is_no_longer_allowed_on_its_node(
    lab, monkeypatch
):
    node_id = await assert_withheld(lab, lambda: confine(lab, "db", PROD))
    monkeypatch.setattr(restrictions, "may_hold", lambda *_: True)
    assert await issue_secret(lab, node_id, "red", "db") == (1, b"hunter2")


async def test_unfinished_service_update_does_not_deliver_a_secret_to_a_forbidden_node(lab):
    prod, laptop = await lab.join("prod"), await lab.join("laptop")
    await lab.nodes.update(lab.context(), "prod", NodeChange(add_labels={"env": "prod"}))
    await lab.create_secret("db", b"hunter2")
    await confine(lab, "db", PROD)
    await lab.create_service("red", "db", is_global=True)
    await lab.run_rounds(lab.duty())
    await lab.report_mounted("red", prod, {"db": 1})
    without_secret = build_service_draft("red", is_global=True, update=UpdatePolicy(canary=1))
    await lab.services.update(lab.context(), "red", without_secret)
    await lab.run_rounds(lab.duty())
    (task,) = (task for task in lab.services.tasks(ADMIN, "red") if task["node"] == "laptop")
    assert task["error"] == "secret db is confined to other nodes than laptop"
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, laptop, "red", "db")


@pytest.mark.threat("T-142")
async def test_banning_a_secret_from_a_node_removes_a_copy_left_by_a_failed_update(lab):
    node_id = await lab.deploy_service("db")
    async with lab.connect_agent(node_id) as agent:
        await agent.acknowledge(await agent.link.next(wire.Snapshot))
        for number in "12":  # then not even the previous spec has the secret
            without_secret = build_service_draft("red", labels={"change": number})
            await lab.services.update(lab.context(), "red", without_secret)
            delta = await agent.link.next(wire.Delta)
            (service,) = delta.changed
            failed = wire.ServiceResult(service.service_id, (lab.key_of("db"),), "no space", 1)
            agent.link.send_as_agent(wire.Ack(delta.revision, (failed,)))
            await agent.wait_until_processed()
        assert [task["service"] for task in (await confine(lab, "db", PROD))["tasks"]] == ["red"]
        removal = await agent.link.next(wire.Delta)
        assert removal.removed == (service.service_id,)
        await agent.acknowledge(removal)
        assert (await agent.link.next(wire.Delta)).changed == (service,)


async def test_delivery_resumes_once_a_node_has_been_told_to_delete_a_forbidden_secret(
    lab,
):
    node_id = await lab.deploy_service("db")
    await lab.report_mounted("red", node_id, {"db": 1}, error="no space")
    await confine(lab, "db", PROD)
    assigned, files = {lab.view.service_by_name("red").record.id: None}, ConfinedFiles()
    assert files.withhold(lab.view, node_id, assigned) == {}
    assert files.note_ack(())
    assert files.withhold(lab.view, node_id, assigned) == assigned
