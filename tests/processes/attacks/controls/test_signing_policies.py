"""Shows that image signing policies can be bypassed if a manager's check is disabled."""

import pytest

from strongroom.cluster.control.operations import image_signatures
from strongroom.cluster.control.rules.delivery import delivery
from strongroom.cluster.protocol.errors import PermissionDenied
from strongroom.cluster.store import signing as stored_signing
from tests.unit.control.lab import DEPLOYER, build_service_draft
from tests.unit.dispatcher.deliveries import issue_secret
from tests.unit.dispatcher.signing_lab import OLD, RED, SigningLab


@pytest.fixture
async def signing(lab, tmp_path):
    return await SigningLab(lab, tmp_path).initialise()


@pytest.mark.control("T-120", without="cluster/control/rules/signing/signatures.py::own_teams")
async def test_image_signature_counts_only_for_teams_that_the_signer_belongs_to(
    signing, monkeypatch
):
    await signing.require("service", "db", "release")
    await signing.sign("sam", OLD)
    assert signing.missing(OLD) == ["release"]
    monkeypatch.setattr(image_signatures, "own_teams", lambda view, _: list(view.teams))
    await signing.sign("sam", OLD)
    assert signing.missing(OLD) == []


@pytest.mark.control("T-121", without="cluster/store/signing.py::secrets_referred_to")
async def test_new_service_inherits_the_image_signing_policy_of_its_secret(
    lab, signing, monkeypatch
):
    await signing.require("secret", "password", "release")
    await lab.services.create(
        lab.context(DEPLOYER), build_service_draft("web", "password", labels=RED, uid=None)
    )
    assert signing.missing(OLD, service="web") == ["release"]
    monkeypatch.setattr(stored_signing, "secrets_referred_to", lambda _: ())
    assert signing.missing(OLD, service="web") == []


@pytest.mark.control("T-122", without="cluster/control/rules/delivery/delivery.py::_Signed")
async def test_secret_requiring_signed_images_is_sent_only_to_agents_that_verify_images(
    lab, signing, monkeypatch
):
    await signing.require("secret", "password", "release")
    with pytest.raises(PermissionDenied):
        await issue_secret(lab, signing.node_id, "db", "password")
    assert (await signing.snapshot(checks_images=False))[1] == 0
    monkeypatch.setattr(delivery._Signed, "explain", lambda *_: "")
    assert await issue_secret(lab, signing.node_id, "db", "password") == (1, b"hunter2")
    assert (await signing.snapshot(checks_images=False))[1] == 1


@pytest.mark.control("T-123", without="cluster/control/rules/signing/signatures.py::visible_teams")
async def test_team_member_cannot_list_image_signatures_of_another_team(signing, monkeypatch):
    await signing.sign("sam", f"payroll@{OLD}")
    assert signing.signatures.list(signing.who("rita"))["signatures"] == []
    monkeypatch.setattr(image_signatures, "visible_teams", lambda *_, **__: None)
    assert "payroll" in str(signing.signatures.list(signing.who("rita"))["signatures"])
