"""A secret's audit log shows who attached it to a service, and who detached it."""

import pytest

from strongroom.cluster.protocol.api.service_specs import OnChangeDraft, ReferenceDraft
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.lab import ADMIN, DEPLOYER, build_service_draft
from tests.unit.control.rules.owners import search_audit

RED = {"team": "red"}


async def test_secrets_audit_lists_every_attach_and_detach(lab):
    await lab.create_secret("db", **RED)
    await lab.create_secret("db-2", **RED)
    await lab.create_service("web", "db", labels=RED)
    await lab.services.update(
        lab.context(), "web", build_service_draft("web", "db", labels=RED, replicas=2)
    )
    await lab.services.update(
        lab.context(DEPLOYER), "web", build_service_draft("web", "db-2", labels=RED)
    )
    await lab.services.rollback(lab.context(), "web")
    pinned = build_service_draft(
        "web", references=[ReferenceDraft(source="db", version=1)], labels=RED
    )
    await lab.services.update(lab.context(), "web", pinned)
    await lab.services.remove(lab.context(), "web")
    await lab.secrets.remove(lab.context(), "db")
    admin, dan, web = ADMIN.name, DEPLOYER.name, "service/web"
    assert await search_audit(lab, "secret/db") == [
        (admin, "service.create", web, "attached: secret/db"),
        (dan, "service.update", web, "attached: secret/db-2; detached: secret/db"),
        (admin, "service.rollback", web, "attached: secret/db; detached: secret/db-2"),
        (admin, "service.update", web, "changed: secret/db"),
        (admin, "service.remove", web, "detached: secret/db"),
    ]


async def test_audit_entry_of_a_service_lists_its_templates_but_not_the_text_of_its_commands(lab):
    await lab.create_secret("db")
    await lab.configs.create(
        lab.context(), "url", {}, SecretBytes(b'{{ secret "db" }}'), is_template=True
    )
    references = [ReferenceDraft(source="db"), ReferenceDraft(source="url", config=True)]
    await lab.create_service(
        "web", references=references, on_change=OnChangeDraft(command=["/bin/x"])
    )
    (entry,) = await search_audit(lab, "config/url")
    assert entry[-1] == "attached: config/url secret/db; new on-change command"
    assert await search_audit(lab, "secret/url") == []


@pytest.mark.parametrize("by_hand", [True, False])
async def test_audit_log_shows_that_a_rollback_detached_a_secret_from_a_service(fleet, by_hand):
    lab = fleet.lab
    await fleet.set_up()
    await lab.create_secret("next")
    rollout = await fleet.update_service("next")
    await fleet.run_placement()
    if by_hand:
        await fleet.roll_back(rollout)
    else:
        (canary,) = (node for node in fleet.nodes if lab.view.holds.spec(fleet.task(node)) is None)
        await lab.report_mounted("app", canary, {"db": 1}, error="no space")
        await fleet.run_placement()
    ((_, _, resource, detail),) = await search_audit(lab, "secret/next", "rollout")
    assert detail.endswith("attached: secret/db; detached: secret/next")
    assert "app" in resource + detail
