"""Who may attach a secret or config, and who may change a service that has one."""

import pytest

from strongroom.cluster.protocol.api.service_specs import ReferenceDraft
from strongroom.cluster.protocol.errors import InvalidReference, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.steps import Remove, Write
from tests.unit.control.lab import DEPLOYER, build_service_draft


@pytest.fixture(params=["secret", "config"])
async def kind(lab, request):
    for team in ("red", "blue"):
        operations = lab.configs if request.param == "config" else lab.secrets
        await operations.create(lab.context(), team, {"team": team}, SecretBytes(b"value"))
    return request.param


def build_web_draft(kind, source):
    reference = ReferenceDraft(source=source, config=kind == "config")
    return build_service_draft("web", references=(reference,), labels={"team": "red"})


async def test_deployer_attaches_only_secrets_and_configs_of_their_team(lab, kind):
    for source in ("blue", "absent", "RED"):
        with pytest.raises(InvalidReference):
            await lab.services.create(lab.context(DEPLOYER), build_web_draft(kind, source))
    await lab.services.create(lab.context(DEPLOYER), build_web_draft(kind, "red"))
    with pytest.raises(InvalidReference):
        await lab.services.update(lab.context(DEPLOYER), "web", build_web_draft(kind, "blue"))


async def test_deployer_cannot_update_or_roll_back_a_service_that_uses_a_secret_of_another_team(
    lab, kind
):
    await lab.services.create(lab.context(), build_web_draft(kind, "blue"))
    with pytest.raises(PermissionDenied, match=f"holds a {kind}"):
        await lab.services.update(lab.context(DEPLOYER), "web", build_web_draft(kind, "red"))
    await lab.services.update(lab.context(), "web", build_web_draft(kind, "red"))
    with pytest.raises(PermissionDenied, match=f"previous spec has a {kind}"):
        await lab.services.rollback(lab.context(DEPLOYER), "web")
    lost = lab.view.config_by_name("blue") or lab.view.secret_by_name("blue")
    await lab.store.commit(Write((Remove(lost),)))
    with pytest.raises(InvalidReference):
        await lab.services.rollback(lab.context(DEPLOYER), "web")
