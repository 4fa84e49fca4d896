"""The manager's own requests to the provider: fetching userinfo and redeeming codes."""

import json
from base64 import urlsafe_b64encode
from hashlib import sha256

import pytest

from strongroom.cluster.features.sign_on import logins
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.sign_on import CodeLogin, DeviceLogin
from strongroom.cluster.protocol.errors import InvalidRequest, PermissionDenied, Unavailable
from strongroom.cluster.protocol.secret_bytes import SecretText
from tests.servers.features.sign_on.provider_cluster import ADMIN, cluster

__all__ = ["cluster"]
PEER, VERIFIER = "192.0.2.7", "v" * 43


async def login(cluster, access="own", **claims):
    proof = cluster.issue_token("bob", **{"groups": None, **claims})
    return await cluster.send_token(*proof, PEER, access)


def set_userinfo(cluster, **claims):
    body = json.dumps({"sub": "subject-of-bob", **claims}).encode()
    cluster.provider.response_overrides["/userinfo"] = (200, body)


async def connect_with_secret(cluster, **settings):
    cluster.provider.replies = [{"error": "invalid_grant"}]
    await cluster.connect(client_secret=SecretText(b"c4n4ry-secret"), **settings)
    cluster.provider.forms.clear()


@pytest.mark.threat("T-155")
@pytest.mark.control("T-155", without="cluster/features/sign_on/claims.py::is_issued_with")
async def test_userinfo_is_used_only_if_its_subject_and_access_token_match_the_id_token(
    cluster, monkeypatch
):
    await cluster.connect(admin_group="root")
    set_userinfo(cluster, sub="another", groups=["root"])
    with pytest.raises(PermissionDenied, match="another person"):
        await login(cluster)
    set_userinfo(cluster, groups=["root"])
    at_hash = urlsafe_b64encode(sha256(b"own").digest()[:16]).rstrip(b"=").decode()
    assert (await login(cluster, at_hash=at_hash))["role"] == "admin"
    reply = await login(cluster, "of-another-client", at_hash=at_hash)
    assert reply["role"] == "member"
    assert "does not match" in reply["warning"]
    monkeypatch.setattr(
        "strongroom.cluster.features.sign_on.claims.is_issued_with", lambda *_: True
    )
    assert (await login(cluster, "of-another-client", at_hash=at_hash))["role"] == "admin"


async def test_userinfo_endpoint_is_needed_only_for_claims_that_the_id_token_lacks(cluster):
    await cluster.connect()
    cluster.provider.response_overrides["/userinfo"] = (503, b"")
    assert (await login(cluster, groups=[], email_verified=True))["warning"] == ""
    assert "/userinfo" not in cluster.provider.requested_paths
    assert "status 503" in (await login(cluster))["warning"]
    with pytest.raises(Unavailable, match="status 503"):
        await login(cluster, email=None)
    await cluster.connect(required_groups=("staff",))
    with pytest.raises(Unavailable, match="status 503"):
        await login(cluster)


@pytest.mark.threat("T-154")
async def test_authorization_code_yields_a_certificate_only_for_the_key_that_began_the_login(
    cluster,
):
    await connect_with_secret(cluster)
    token, csr = cluster.issue_token("bob")
    cluster.provider.replies = [{"id_token": token, "access_token": "c4n4ry-access"}] * 2
    set_userinfo(cluster)
    stolen = CodeLogin(csr=make_csr(new_key()), code="c", code_verifier=VERIFIER, port=8400)
    with pytest.raises(PermissionDenied, match="another key"):
        await cluster.sign_on.logins.redeem(PEER, stolen)
    own = CodeLogin(csr=csr, code="c", code_verifier=VERIFIER, port=8400)
    progress = await cluster.sign_on.logins.redeem(PEER, own)
    assert progress["enrolment"]["name"] == "bob-example.org"
    assert await cluster.sign_on.logins.redeem(PEER, own) == progress  # after a lost response
    assert [form["redirect_uri"] for _, form in cluster.provider.forms] == [
        "http://127.0.0.1:8400/signed-on"
    ] * 2
    stored = cluster.parts.store.view.sign_on.rows
    shown = repr((progress, cluster.sign_on.offer(), cluster.sign_on.show(ADMIN), stored))
    assert "c4n4ry" not in shown
    assert token not in shown


@pytest.mark.threat("T-154")
@pytest.mark.control("T-154", without="cluster/features/sign_on/logins.py::Logins._get")
async def test_manager_refuses_login_flows_that_the_sign_on_settings_do_not_enable(
    cluster, monkeypatch
):
    cases, (token, csr) = cluster.sign_on.logins, cluster.issue_token("bob")
    start = DeviceLogin(csr=csr, code_challenge=VERIFIER)
    device_code = CodeLogin(csr=csr, code="d", code_verifier=VERIFIER)
    await cluster.connect(device_codes=True)
    for call in (cases.start_device(start), cases.redeem(PEER, device_code)):
        with pytest.raises(InvalidRequest, match="no client secret"):
            await call
    await connect_with_secret(cluster)
    for call in (cases.start_device(start), cases.redeem(PEER, device_code)):
        with pytest.raises(PermissionDenied, match="--device-codes"):
            await call
    with pytest.raises(InvalidRequest, match="has a client secret"):
        await cluster.send_token(token, csr, PEER)
    assert cluster.provider.forms == []
    stored = logins.get_sign_on(cluster.parts.store.view)
    monkeypatch.setattr(logins.Logins, "_get", lambda *_, **__: stored)
    cluster.provider.replies = [{"device_code": "d"}]
    assert (await cases.start_device(start))["device_code"] == "d"


@pytest.mark.threat("T-154")
async def test_login_refused_by_provider_is_audited_and_its_error_hides_the_client_secret(cluster):
    await connect_with_secret(cluster, device_codes=True)
    code = CodeLogin(csr=make_csr(new_key()), code="d", code_verifier=VERIFIER)
    cluster.provider.replies = [
        {"error": "authorization_pending"},
        {"error": "invalid_client", "error_description": "c4n4ry-secret has expired"},
    ]
    assert (await cluster.sign_on.logins.redeem(PEER, code))["state"] == "authorization_pending"
    with pytest.raises(InvalidRequest, match="client: <redacted> has expired"):
        await cluster.sign_on.logins.redeem(PEER, code)
    refused = cluster.parts.cases.refusals.take()
    assert [(entry.detail, entry.count) for entry in refused] == [
        ("the provider refused the code", 1)
    ]


@pytest.mark.parametrize("in_form", [False, True])
async def test_option_to_send_client_secret_in_post_body_also_applies_to_device_login(
    cluster, in_form
):
    await connect_with_secret(cluster, device_codes=True, client_secret_in_form=in_form)
    cluster.provider.replies = [{"device_code": "d"}, {"error": "authorization_pending"}]
    csr = make_csr(new_key())
    await cluster.sign_on.logins.start_device(DeviceLogin(csr=csr, code_challenge=VERIFIER))
    await cluster.sign_on.logins.redeem(PEER, CodeLogin(csr=csr, code="d", code_verifier=VERIFIER))
    sent = {path: form.get("client_secret") for path, form in cluster.provider.forms}
    assert sent == dict.fromkeys(("/device", "/token"), "c4n4ry-secret" if in_form else None)
    assert cluster.sign_on.show(ADMIN).get("client_secret_in_form", False) == in_form


async def test_option_to_send_client_secret_in_post_body_requires_a_client_secret(cluster):
    with pytest.raises(InvalidRequest, match="add --client-secret-file"):
        await cluster.connect(client_secret_in_form=True)
