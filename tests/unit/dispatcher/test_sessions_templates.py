"""A node receives a template's text, and the list of secret versions to insert into it."""

import pytest

from strongroom.cluster.protocol import wire
from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import InvalidRequest
from strongroom.cluster.protocol.ids import NodeId
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.services import LeaseLoss
from tests.unit.control.lab import build_service_draft
from tests.unit.dispatcher.deliveries import issue_secret
from tests.unit.dispatcher.lab import DispatchLab

TEXT = b'{{ config "ca" }} {{ secret "pw" | json }} {{ secret "api" }}'
WHERE = {"constraints": ("node.name==node-of-red",)}


async def deploy_with_template(lab: DispatchLab) -> NodeId:
    """Deploy the service `red` with a template, and return the id of its node.

    The template has placeholders for two secrets and one config.
    """
    node_id = await lab.deploy_service("db", "api")
    text = SecretBytes(TEXT)
    await lab.configs.create(lab.context(), "app", {}, text, is_template=True)
    await lab.configs.create(lab.context(), "ca", {}, SecretBytes(b"ca"))
    references = (
        ReferenceDraft(source="db", target="pw", on_lease_loss=LeaseLoss.WIPE, lease_s=45.0),
        ReferenceDraft(source="api"),
        ReferenceDraft(source="app", config=True),
        ReferenceDraft(source="ca", config=True),
    )
    draft = build_service_draft("red", references=references, **WHERE)
    await lab.services.update(lab.context(), "red", draft)
    await lab.run_rounds(lab.duty())
    return node_id


async def test_node_is_told_which_secret_versions_to_insert_into_a_template(lab: DispatchLab):
    """Agents render templates themselves, so they need to know which version fills each
    placeholder. After a rotation, the manager sends only the new secret value, and not the template
    again.
    """
    node_id = await deploy_with_template(lab)
    async with lab.connect_agent(node_id) as agent:
        snapshot = await agent.link.next(wire.Snapshot)
        (service,) = snapshot.services
        files = {file.target: file for file in service.files}
        db, api = lab.key_of("db"), lab.key_of("api")
        assert files["app"].template == (
            wire.Inserted("pw", db.secret_id, 1, wipe_on_lease_loss=True, lease_s=45.0),
            wire.Inserted("api", api.secret_id, 1, wipe_on_lease_loss=False, lease_s=None),
            wire.Inserted("ca", files["ca"].secret_id, 1, False, None, config=True),
        )
        assert files["pw"].template is None
        await agent.acknowledge(snapshot)
        await lab.rotate("db", b"new")
        values = await agent.link.next(wire.Values)
        assert [(value.secret_id, value.version) for value in values.values] == [(db.secret_id, 2)]
        (changed,) = (await agent.link.next(wire.Delta)).changed
        (found,) = [file.template for file in changed.files if file.target == "app"]
        assert found is not None
        assert [inserted.version for inserted in found] == [2, 1, 1]


async def test_template_cannot_be_fetched_on_demand(lab: DispatchLab) -> None:
    node_id = await deploy_with_template(lab)
    with pytest.raises(InvalidRequest, match="read its file"):
        await issue_secret(lab, node_id, "red", "app")
    assert await issue_secret(lab, node_id, "red", "pw") == (1, b"db")
