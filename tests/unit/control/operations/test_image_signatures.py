"""Tests signing keys, image signatures and signing policies, and who may change or see them."""

import pytest

from strongroom.cluster.control.operations.image_signatures import (
    MAX_TEAM_DIGESTS,
    MAX_WITHDRAWN,
)
from strongroom.cluster.control.operations.signing_keys import MAX_KEYS
from strongroom.cluster.protocol.api.signing import (
    ImageCheck,
    SignatureDraft,
    SignatureSelection,
    SigningKeyDraft,
    SigningPolicyUpdate,
    Withdrawal,
)
from strongroom.cluster.protocol.api.teams import TeamUpdate
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    Conflict,
    ForeignSignature,
    InvalidRequest,
    MalformedSignature,
    NotFound,
    PermissionDenied,
)
from strongroom.cluster.store.records.signing import ImageSignatureRecord
from strongroom.cluster.store.steps import Create, Write
from tests.harness.clients.signing import SshSigner, make_digest
from tests.unit.control.lab import ADMIN, DEPLOYER, build_service_draft
from tests.unit.dispatcher.signing_lab import NEW, OLD, RED, SigningLab


@pytest.fixture
async def signing(lab, tmp_path):
    return await SigningLab(lab, tmp_path).initialise()


async def test_image_can_be_signed_by_either_its_id_or_its_manifest_digest(signing):
    await signing.require("service", "db", "release")
    await signing.require("secret", "password", "security")
    image_id, manifest = make_digest("config"), make_digest("manifest")
    assert signing.missing(image_id, manifest) == ["release", "security"]
    await signing.sign("rita", image_id)
    assert signing.missing(image_id, manifest) == ["security"]
    await signing.sign("sam", manifest)
    assert signing.missing(image_id, manifest) == []
    assert signing.missing(image_id) == ["security"]


async def test_image_signature_does_not_count_for_a_team_that_the_signer_joins_later(signing):
    await signing.require("service", "db", "release", "security")
    await signing.sign("rita", OLD)
    await signing.change_team("security", rita="view")
    assert signing.missing(OLD) == ["security"]
    assert (await signing.sign("rita", OLD))["teams"] == ["release", "security"]
    assert signing.missing(OLD) == []


async def test_status_warns_of_an_image_signer_whose_sso_group_was_removed_from_the_team(
    lab, signing
):
    await signing.add_signer("pat", groups=("builders",))
    with pytest.raises(PermissionDenied, match="you are in none"):
        await signing.sign("pat", OLD)
    await signing.teams.update(lab.context(), "release", TeamUpdate(groups={"builders": "view"}))
    assert (await signing.sign("pat", OLD))["teams"] == ["release"]
    assert signing.findings() == []
    await signing.teams.update(lab.context(), "release", TeamUpdate(groups={"builders": "none"}))
    (finding,) = signing.findings()
    assert finding.startswith("signer pat has left team release")
    assert signing.findings(signing.who("rita")) == [finding]
    assert signing.findings(signing.who("sam")) == []
    await signing.withdraw(OLD)
    assert signing.findings() == []


@pytest.mark.threat("T-120")
async def test_image_signature_is_refused_if_malformed_or_made_by_another_operator(lab, signing):
    ritas = signing.signers["rita"].sign(OLD)
    for name, document, refusal in (
        ("rita", ritas.replace(OLD, NEW), MalformedSignature),
        ("rita", "no signature", MalformedSignature),
        ("sam", ritas, ForeignSignature),
    ):
        with pytest.raises(refusal):
            await signing.signatures.add(signing.context(name), SignatureDraft(document=document))
        (entry,) = lab.refusals.take()
        assert entry.caller == signing.who(name).name
        assert entry.action == "image.sign"
        assert entry.allowed is False
        assert entry.detail.partition(":")[0] == refusal.code
    assert len(lab.view.image_signatures) == 0


async def test_audit_counts_refused_image_signatures_separately_for_each_cause(lab, signing):
    ritas = signing.signers["rita"].sign(OLD)
    for document in ("no signature", signing.signers["sam"].sign(OLD), ritas.replace(OLD, NEW)):
        with pytest.raises((MalformedSignature, ForeignSignature)):
            await signing.signatures.add(signing.context("rita"), SignatureDraft(document=document))
    counts = [(entry.detail.partition(":")[0], entry.count) for entry in lab.refusals.take()]
    assert counts == [("malformed_signature", 2), ("foreign_signature", 1)]


async def test_admins_signature_is_refused_because_admins_are_in_no_team(lab, signing):
    with pytest.raises(ForeignSignature, match="admins are in none"):
        await signing.signatures.add(
            lab.context(), SignatureDraft(document=signing.signers["rita"].sign(OLD))
        )
    (entry,) = lab.refusals.take()
    assert entry.detail.startswith("foreign_signature")


@pytest.mark.threat("T-120")
async def test_only_the_signer_can_restore_a_withdrawn_signature(lab, signing):
    await signing.require("service", "db", "release")
    await signing.change_team("release", sam="view")
    rita = signing.signers["rita"]
    signature = await signing.sign("rita", OLD, NEW)
    with pytest.raises(PermissionDenied):
        await signing.signatures.withdraw(signing.context("sam"), Withdrawal(ids=[signature["id"]]))
    await signing.signatures.withdraw(signing.context("rita"), Withdrawal(ids=[signature["id"]]))
    assert signing.missing(NEW) == ["release"]
    (key,) = signing.keys.list(signing.who("rita"))["keys"]
    with pytest.raises(PermissionDenied):
        await signing.keys.remove(signing.context("sam"), key["id"])
    await signing.keys.remove(signing.context("rita"), key["id"])
    with pytest.raises(AlreadyExists):
        await signing.keys.add(signing.context("sam"), SigningKeyDraft(public_key=rita.public_key))
    for name in ("sam", "rita"):
        with pytest.raises(ForeignSignature):
            await signing.signatures.add(
                signing.context(name), SignatureDraft(document=rita.sign(OLD, NEW))
            )
    await signing.keys.add(signing.context("rita"), SigningKeyDraft(public_key=rita.public_key))
    assert (await signing.sign("rita", OLD, NEW))["withdrawn_at"] is None
    assert signing.missing(NEW) == []
    await lab.operators.remove(lab.context(), "rita")
    assert [key["operator"] for key in signing.keys.list(ADMIN)["keys"]] == ["sam"]


@pytest.mark.threat("T-121")
async def test_deployer_cannot_bypass_a_signing_policy(lab, signing):
    await lab.services.update(
        lab.context(), "db", build_service_draft("db", "password", labels=RED, logs=True)
    )
    await signing.require("service", "db", "release")
    await signing.require("secret", "password", "security")
    with pytest.raises(PermissionDenied):
        await signing.policies.update(
            lab.context(DEPLOYER), "service", "db", SigningPolicyUpdate(remove=("release",))
        )
    await lab.services.rollback(lab.context(DEPLOYER), "db")
    await lab.services.update(
        lab.context(DEPLOYER), "db", build_service_draft("db", "password", labels=RED)
    )
    assert signing.missing(OLD) == ["release", "security"]
    await lab.services.remove(lab.context(DEPLOYER), "db", keep_name=False)
    await lab.secrets.remove(lab.context(DEPLOYER), "password")
    assert [row["exists"] for row in signing.policies.list(ADMIN)["policies"]] == [False, False]
    await lab.create_secret("Password", **RED)
    await lab.create_service("db", "Password", labels=RED)
    assert lab.services.inspect(DEPLOYER, "db")["signed_by"] == ["release", "security"]
    assert lab.secrets.inspect(DEPLOYER, "Password")["signed_by"] == ["security"]


@pytest.mark.threat("T-123")
async def test_signatures_and_policies_are_hidden_from_other_teams(signing):
    await signing.change_team("security", rita="view")
    await signing.sign("rita", f"shop/db@{OLD}")
    await signing.sign("sam", f"payroll@{NEW}")
    await signing.require("service", "db", "release")
    await signing.require("service", "payroll", "security")
    await signing.add_signer("bob")
    bob = signing.who("bob")
    assert (
        signing.signatures.list(bob, digest=(OLD,))["signatures"]
        == signing.policies.list(bob)["policies"]
        == []
    )
    assert (
        signing.signatures.check(bob, ImageCheck(digests=(OLD,)))["teams"]
        == signing.findings(bob)
        == []
    )
    assert [key["operator"] for key in signing.keys.list(bob)["keys"]] == ["bob"]
    for service in ("db", "absent"):
        with pytest.raises(PermissionDenied):
            signing.signatures.check(bob, ImageCheck(digests=(OLD,), service=service))
    with pytest.raises(NotFound):
        signing.signatures.preview(bob, SignatureSelection(digests=(OLD,)))
    # A team that signs for the deployer's service is found only by a digest.
    assert signing.signatures.list(DEPLOYER)["signatures"] == []
    (found,) = signing.signatures.list(DEPLOYER, digest=(OLD, NEW))["signatures"]
    assert found["names"] == ["shop/db"]
    assert found["teams"] == ["release"]
    assert [row["name"] for row in signing.policies.list(DEPLOYER)["policies"]] == ["db"]


async def test_status_reports_signing_policies_that_no_image_can_satisfy(lab, signing):
    await signing.require("service", "db", "release")
    assert "team release, which has signed none" in signing.findings(DEPLOYER)[0]
    await signing.sign("rita", OLD)
    assert signing.findings() == []
    unused = await signing.teams.remove(lab.context(), "security")
    required = await signing.teams.remove(lab.context(), "release")
    assert [response.body.get("signing_policies") for response in (unused, required)] == [None, 1]
    left, removed = signing.findings()
    assert "rita has left" in left
    assert "team release, which was removed" in removed
    await signing.create_team("release", rita="view")
    assert signing.findings() == []
    assert signing.missing(OLD) == []


@pytest.mark.parametrize(
    ("kind", "name", "add", "remove", "refusal"),
    [
        ("config", "db", ["release"], [], InvalidRequest),
        ("service", "No Name", ["release"], [], InvalidRequest),
        ("service", "db", ["release"], ["release"], InvalidRequest),
        ("service", "db", list("abcdefghi"), [], InvalidRequest),
        ("service", "db", ["misspelt"], [], NotFound),
    ],
)
async def test_invalid_signing_policy_is_refused(
    lab, tmp_path, *, kind, name, add, remove, refusal
):
    with pytest.raises(refusal):
        await SigningLab(lab, tmp_path).require(kind, name, *add, remove=remove)


async def test_numbers_of_signing_keys_and_signatures_are_limited(lab, signing, tmp_path):
    for number in range(MAX_KEYS - 1):
        key = SshSigner(tmp_path / f"key-{number}").public_key
        await signing.keys.add(signing.context("rita"), SigningKeyDraft(public_key=key))
    with pytest.raises(Conflict, match="signing-key rm"):
        await signing.keys.add(
            signing.context("rita"),
            SigningKeyDraft(public_key=SshSigner(tmp_path / "more").public_key),
        )

    def stored(name, digests, withdrawn_at=None):
        record = ImageSignatureRecord(
            id=name, format="ssh", digests=digests, names=(), signer="rita", fingerprint="f",
            teams=("release",), signed_at=0.0, withdrawn_at=withdrawn_at,
        )  # fmt: skip
        return Create(record)

    steps = [stored(f"w{n}", (OLD,), float(n)) for n in range(MAX_WITHDRAWN + 1)]
    steps.append(stored("many", tuple(make_digest(str(n)) for n in range(MAX_TEAM_DIGESTS - 1))))
    for start in range(0, len(steps), 50):
        await lab.store.commit(Write(tuple(steps[start : start + 50])))
    await signing.sign("rita", OLD)
    assert "w0" not in lab.view.image_signatures
    assert "w1" in lab.view.image_signatures
    with pytest.raises(Conflict, match="image withdraw"):
        await signing.sign("rita", NEW)
    await signing.sign("sam", NEW)
