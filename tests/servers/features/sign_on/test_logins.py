"""What a manager asks the provider: userinfo, and with a client secret the tokens."""

import json
from base64 import urlsafe_b64encode
from hashlib import sha256

import pytest

from strongroom.cluster.features.sign_on import logins
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.sign_on import CodeLogin, DeviceLogin
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretText
from tests.servers.features.sign_on.scene import ADMIN, scene

__all__ = ["scene"]
PEER, VERIFIER = "192.0.2.7", "v" * 43


async def login(scene, access="own", **claims):
    proof = scene.proof("bob", **{"groups": None, **claims})
    return await scene.send_token(*proof, PEER, access)


def answer_userinfo(scene, **claims):
    body = json.dumps({"sub": "subject-of-bob", **claims}).encode()
    scene.provider.answers["/userinfo"] = (200, body)


async def connect_with_secret(scene, **settings):
    scene.provider.replies = [{"error": "invalid_grant"}]
    await scene.connect(client_secret=SecretText(b"c4n4ry-secret"), **settings)
    scene.provider.forms.clear()


@pytest.mark.threat("T-155")
@pytest.mark.control("T-155", without="cluster/features/sign_on/claims.py::is_issued_with")
async def test_userinfo_counts_only_for_the_id_tokens_person_and_access_token(scene, monkeypatch):
    await scene.connect(admin_group="root")
    answer_userinfo(scene, sub="another", groups=["root"])
    with pytest.raises(PermissionDenied, match="another person"):
        await login(scene)
    answer_userinfo(scene, groups=["root"])
    at_hash = urlsafe_b64encode(sha256(b"own").digest()[:16]).rstrip(b"=").decode()
    assert (await login(scene, at_hash=at_hash))["role"] == "admin"
    reply = await login(scene, "of-another-client", at_hash=at_hash)
    assert reply["role"] == "member"
    assert "does not match" in reply["warning"]
    monkeypatch.setattr(
        "strongroom.cluster.features.sign_on.claims.is_issued_with", lambda *_: True
    )
    assert (await login(scene, "of-another-client", at_hash=at_hash))["role"] == "admin"


async def test_userinfo_is_needed_only_for_what_the_id_token_lacks(scene):
    await scene.connect()
    scene.provider.answers["/userinfo"] = (503, b"")
    assert (await login(scene, groups=[], email_verified=True))["warning"] == ""
    assert "/userinfo" not in scene.provider.asked
    assert "status 503" in (await login(scene))["warning"]
    with pytest.raises(Unavailable, match="status 503"):
        await login(scene, email=None)
    await scene.connect(required_groups=("staff",))
    with pytest.raises(Unavailable, match="status 503"):
        await login(scene)


@pytest.mark.threat("T-154")
async def test_a_code_gives_a_certificate_for_its_own_key_and_no_token(scene):
    await connect_with_secret(scene)
    token, csr = scene.proof("bob")
    scene.provider.replies = [{"id_token": token, "access_token": "c4n4ry-access"}] * 2
    answer_userinfo(scene)
    stolen = CodeLogin(csr=make_csr(new_key()), code="c", code_verifier=VERIFIER, port=8400)
    with pytest.raises(PermissionDenied, match="another key"):
        await scene.sign_on.logins.redeem(PEER, stolen)
    own = CodeLogin(csr=csr, code="c", code_verifier=VERIFIER, port=8400)
    progress = await scene.sign_on.logins.redeem(PEER, own)
    assert progress["enrolment"]["name"] == "bob-example.org"
    assert await scene.sign_on.logins.redeem(PEER, own) == progress  # after a lost response
    assert [form["redirect_uri"] for _, form in scene.provider.forms] == [
        "http://127.0.0.1:8400/signed-on"
    ] * 2
    stored = scene.founded.store.view.sign_on.rows
    shown = repr((progress, scene.sign_on.offer(), scene.sign_on.show(ADMIN), stored))
    assert "c4n4ry" not in shown
    assert token not in shown


@pytest.mark.threat("T-154")
@pytest.mark.control("T-154", without="cluster/features/sign_on/logins.py::Logins._get")
async def test_the_manager_calls_the_provider_only_as_the_settings_allow(scene, monkeypatch):
    cases, (token, csr) = scene.sign_on.logins, scene.proof("bob")
    start = DeviceLogin(csr=csr, code_challenge=VERIFIER)
    device_code = CodeLogin(csr=csr, code="d", code_verifier=VERIFIER)
    await scene.connect(device_codes=True)
    for call in (cases.start_device(start), cases.redeem(PEER, device_code)):
        with pytest.raises(InvalidRequest, match="no client secret"):
            await call
    await connect_with_secret(scene)
    for call in (cases.start_device(start), cases.redeem(PEER, device_code)):
        with pytest.raises(PermissionDenied, match="--device-codes"):
            await call
    with pytest.raises(InvalidRequest, match="has a client secret"):
        await scene.send_token(token, csr, PEER)
    assert scene.provider.forms == []
    stored = logins.get_sign_on(scene.founded.store.view)
    monkeypatch.setattr(logins.Logins, "_get", lambda *_, **__: stored)
    scene.provider.replies = [{"device_code": "d"}]
    assert (await cases.start_device(start))["device_code"] == "d"


@pytest.mark.threat("T-154")
async def test_a_refusal_is_audited_and_does_not_quote_the_secret(scene):
    await connect_with_secret(scene, device_codes=True)
    code = CodeLogin(csr=make_csr(new_key()), code="d", code_verifier=VERIFIER)
    scene.provider.replies = [
        {"error": "authorization_pending"},
        {"error": "invalid_client", "error_description": "c4n4ry-secret has expired"},
    ]
    assert (await scene.sign_on.logins.redeem(PEER, code))["state"] == "authorization_pending"
    with pytest.raises(InvalidRequest, match="client: <redacted> has expired"):
        await scene.sign_on.logins.redeem(PEER, code)
    refused = scene.founded.cases.refusals.take()
    assert [(one.detail, one.count) for one in refused] == [("the provider refused the code", 1)]


@pytest.mark.parametrize("in_form", [False, True])
async def test_the_secret_goes_in_the_form_on_request_also_for_device_codes(scene, in_form):
    await connect_with_secret(scene, device_codes=True, client_secret_in_form=in_form)
    scene.provider.replies = [{"device_code": "d"}, {"error": "authorization_pending"}]
    csr = make_csr(new_key())
    await scene.sign_on.logins.start_device(DeviceLogin(csr=csr, code_challenge=VERIFIER))
    await scene.sign_on.logins.redeem(PEER, CodeLogin(csr=csr, code="d", code_verifier=VERIFIER))
    sent = {path: form.get("client_secret") for path, form in scene.provider.forms}
    assert sent == dict.fromkeys(("/device", "/token"), "c4n4ry-secret" if in_form else None)
    assert scene.sign_on.show(ADMIN).get("client_secret_in_form", False) == in_form


async def test_the_form_needs_a_secret(scene):
    with pytest.raises(InvalidRequest, match="add --client-secret-file"):
        await scene.connect(client_secret_in_form=True)
