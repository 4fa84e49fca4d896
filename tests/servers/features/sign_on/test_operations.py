"""Logins with an ID token, against a real store and a provider on loopback."""

import asyncio
import json
from base64 import urlsafe_b64decode
from typing import Any

import msgspec
import pytest

from strongroom.cluster.control import callers
from strongroom.cluster.control.callers import LOCAL_ROOT, principal_of
from strongroom.cluster.control.operations import operators
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.features.sign_on import admission
from strongroom.cluster.features.sign_on import id_token as id_token_module
from strongroom.cluster.features.sign_on.admission import MACHINES, MOST_TAKEN
from strongroom.cluster.features.sign_on.identity import SignedOn
from strongroom.cluster.features.sign_on.ldap.check import Verdict, apply_verdict
from strongroom.cluster.features.sign_on.operations import OPERATORS_PER_WRITE
from strongroom.cluster.features.sign_on.provider_keys import PAUSE_S
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.operators import OperatorDraft, SigningRequest
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
)
from strongroom.cluster.protocol.identity import Caller, Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretText
from strongroom.cluster.store.records.cluster import SIGN_ON_ID
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from strongroom.cluster.store.steps import Remove, Replace, Write
from strongroom.cluster.store.view import View
from tests.harness.servers.id_tokens import (
    generate_signer,
)
from tests.servers.features.sign_on.provider_cluster import ADMIN, ProviderCluster, cluster

__all__ = ["cluster"]


async def test_login_issues_short_lived_certificate_with_role_from_groups(
    cluster: ProviderCluster,
) -> None:
    with pytest.raises(NotFound, match="sign-on set"):
        await cluster.login("bob")
    await cluster.connect(ttl_s=3_600.0, admin_group="platform")
    reply = await cluster.login("bob", groups=["web", "everyone"])
    assert reply["name"] == "bob-example.org"
    assert reply["role"] == "member"
    bob = cluster.get_operator("bob-example.org")
    assert bob.role is OperatorRole.MEMBER
    assert bob.groups == ("web", "everyone")
    assert bob.not_after - cluster.parts.clock.now_s() == pytest.approx(3_600, abs=1)
    await cluster.login("bob", groups=["platform"], email="new-name@example.org")
    assert cluster.get_operator("bob-example.org").role is OperatorRole.ADMIN
    assert len(cluster.get_operator("bob-example.org").serials) == 2
    await cluster.login("bob", groups=None)
    assert cluster.get_operator("bob-example.org").role is OperatorRole.MEMBER


@pytest.mark.threat("T-105")
async def test_id_token_is_single_use_but_identical_retry_succeeds(
    cluster: ProviderCluster,
) -> None:
    await cluster.connect(device_codes=True)
    token, csr = cluster.issue_token("bob", nonce=None)
    reply = await cluster.send_token(token, csr, "192.0.2.7")
    assert await cluster.send_token(token, csr, "192.0.2.8") == reply
    with pytest.raises(PermissionDenied, match="used before"):
        await cluster.send_token(token, make_csr(new_key()), "192.0.2.7")
    await cluster.login("bob")
    with pytest.raises(PermissionDenied, match="used before"):
        await cluster.send_token(token, csr, "192.0.2.7")
    for count in range(MOST_TAKEN - 2):
        await cluster.login("bob", exp=int(cluster.parts.clock.now_s()) + 60 + count)
    with pytest.raises(PermissionDenied, match="too often"):
        await cluster.login("bob")
    assert len(cluster.get_operator("bob-example.org").serials) == MACHINES
    cluster.parts.clock.advance(700)
    await cluster.login("bob")
    assert len(cluster.get_operator("bob-example.org").taken) == 1


@pytest.mark.threat("T-105")
@pytest.mark.control("T-105", without="cluster/features/sign_on/id_token.py::check_nonce")
async def test_stolen_id_token_cannot_get_a_certificate_for_the_thiefs_key(
    cluster: ProviderCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.connect()
    copied, _ = cluster.issue_token("bob")
    with pytest.raises(PermissionDenied, match="another key"):
        await cluster.send_token(copied, make_csr(new_key()), "192.0.2.66")
    monkeypatch.setattr(id_token_module, "check_nonce", lambda *_, **__: None)
    stolen = await cluster.send_token(copied, make_csr(new_key()), "192.0.2.66")
    assert stolen["name"] == "bob-example.org"


@pytest.mark.threat("T-106")
@pytest.mark.control("T-106", without="cluster/features/sign_on/id_token.py::signed_claims")
async def test_login_with_forged_id_token_is_refused(
    cluster: ProviderCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.connect(admin_group="platform")
    right = cluster.provider.signers
    cluster.provider.signers = [generate_signer()]
    forged = cluster.issue_token("mallory", groups=["platform"])
    cluster.provider.signers = right
    with pytest.raises(PermissionDenied, match="not signed"):
        await cluster.send_token(*forged, "192.0.2.66")

    def unsigned(text: str, _keys: object) -> object:
        payload = text.split(".")[1]
        return json.loads(urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))

    monkeypatch.setattr(id_token_module, "signed_claims", unsigned)
    assert (await cluster.send_token(*forged, "192.0.2.66"))["role"] == "admin"


@pytest.mark.threat("T-107")
@pytest.mark.control("T-107", without="cluster/features/sign_on/identity.py::find_operator")
async def test_user_with_same_name_cannot_take_over_existing_operator(
    cluster: ProviderCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If logins were matched to operators by name, an attacker could gain an operator's rights by
    choosing that name at the identity provider. The test tries this on an operator who has their
    own certificate, and on one who uses single sign-on.
    """
    await cluster.connect(name_claim="preferred_username")
    await cluster.login("bob", preferred_username="bob")
    for name, whose in (("Ada", "certificate of their own"), ("BOB", "another person")):
        with pytest.raises(PermissionDenied, match=whose):
            await cluster.login("mallory", preferred_username=name)

    def by_name(view: View, who: SignedOn) -> object:
        return view.operators.get(who.name)

    monkeypatch.setattr(admission, "find_operator", by_name)
    assert (await cluster.login("mallory", preferred_username="Ada"))["name"] == "ada"


@pytest.mark.threat("T-107")
async def test_removed_operator_cannot_log_in_until_an_admin_readmits_them(
    cluster: ProviderCluster,
):
    cases = cluster.parts.cases
    await cluster.connect()
    await cluster.login("bob")
    with pytest.raises(Conflict, match="not removed"):
        await cluster.sign_on.admit(cluster.context(), "bob-example.org")
    await cases.operators.remove(cluster.context(), "bob-example.org")
    for email in ("bob@example.org", "robert@example.org"):
        with pytest.raises(PermissionDenied, match=r"operator admit bob-example\.org"):
            await cluster.login("bob", email=email)
    for role in (OperatorRole.ADMIN, OperatorRole.AUDITOR):
        with pytest.raises(Conflict, match="operator admit"):
            await cases.operators.add(
                cluster.context(), OperatorDraft(name="bob-example.org", role=role.value)
            )
    await cluster.sign_on.admit(cluster.context(), "bob-example.org")
    assert (await cluster.login("bob", email="robert@example.org"))["name"] == "robert-example.org"
    with pytest.raises(NotFound):
        await cluster.sign_on.admit(cluster.context(), "bob-example.org")


@pytest.mark.threat("T-108")
@pytest.mark.control("T-108", without="cluster/control/operations/operators.py::check_renewable")
async def test_sign_on_certificate_cannot_be_renewed_without_login(
    cluster: ProviderCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.connect()
    await cluster.login("bob")
    cases, domain = cluster.parts.cases, cluster.parts.founding.contents.trust_domain
    bob = SpiffeId(domain, Kind.OPERATOR, "bob-example.org")
    principal = Principal(bob, str(bob), Role.MEMBER)
    csr = make_csr(new_key())
    for renewal in (
        cases.operators.renew(principal, SigningRequest(csr=csr)),
        cases.operators.renew_as_root("bob-example.org", csr),
        cases.operators.add_again(RequestContext(LOCAL_ROOT, "a" * 26, ""), "bob-example.org"),
    ):
        with pytest.raises(PermissionDenied, match="operator login"):
            await renewal
    monkeypatch.setattr(operators, "check_renewable", lambda _operator: None)
    assert (await cases.operators.renew(principal, SigningRequest(csr=csr)))[
        "name"
    ] == "bob-example.org"


async def test_nobody_signs_on_after_the_provider_is_removed(cluster: ProviderCluster) -> None:
    await cluster.connect()
    assert cluster.sign_on.show(ADMIN)["issuer"] == cluster.provider.issuer
    await cluster.sign_on.remove(cluster.context())
    with pytest.raises(NotFound):
        await cluster.login("bob")


def authenticate(cluster: ProviderCluster, operator: OperatorRecord) -> Principal:
    """Present the newest certificate that `operator` had when its record was read."""
    view = cluster.parts.store.view
    identity = SpiffeId(cluster.parts.store.cluster.trust_domain, Kind.OPERATOR, operator.id)
    return principal_of(Caller(identity, int(operator.serials[0], 16), "f", 0.0), view)


async def sign_on_with_token(cluster: ProviderCluster, name: str) -> OperatorRecord:
    """Let an admin sign on and create a join token; return their record."""
    operator = cluster.get_operator((await cluster.login(name, groups=["root"]))["name"])
    context = cluster.context(authenticate(cluster, operator))
    await cluster.parts.cases.tokens.create(context, TokenDraft(role="worker", ttl_s=3_600))
    return operator


def count_tokens(cluster: ProviderCluster) -> int:
    return len(cluster.parts.cases.tokens.list(ADMIN)["tokens"])


@pytest.mark.threat("T-233")
@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_removing_the_provider_ends_all_logins_and_their_tokens_for_good(
    cluster: ProviderCluster, is_interrupted: bool
) -> None:
    await cluster.connect(admin_group="root")
    people = [await sign_on_with_token(cluster, f"p{n}") for n in range(OPERATORS_PER_WRITE + 2)]
    assert count_tokens(cluster) == len(people)

    def assert_all_ended() -> None:
        assert count_tokens(cluster) == 0
        for operator in people:
            with pytest.raises(Unauthenticated):
                authenticate(cluster, operator)

    if is_interrupted:  # after its first transaction
        store = cluster.parts.store
        await store.commit(Write((Remove(store.view.sign_on[SIGN_ON_ID]),)))
    else:
        await cluster.sign_on.remove(cluster.context(authenticate(cluster, people[0])))
        assert not any(cluster.get_operator(operator.id).serials for operator in people)
    assert_all_ended()
    await cluster.connect(admin_group="root")
    assert_all_ended()
    assert (await sign_on_with_token(cluster, "p0")).created_at == people[0].created_at
    assert count_tokens(cluster) == 1


@pytest.mark.threat("T-233")
@pytest.mark.parametrize("is_interrupted", [False, True])
async def test_replacing_the_provider_ends_its_logins_and_their_tokens_for_good(
    cluster: ProviderCluster, is_interrupted: bool
) -> None:
    await cluster.connect(admin_group="root")
    people = [await sign_on_with_token(cluster, f"p{n}") for n in range(OPERATORS_PER_WRITE + 2)]
    await cluster.connect(admin_group="root", client_id="other", ttl_s=600.0)
    caller = authenticate(cluster, people[0])
    assert count_tokens(cluster) == len(people)

    def assert_all_ended() -> None:
        assert count_tokens(cluster) == 0
        for operator in people:
            with pytest.raises(Unauthenticated):
                authenticate(cluster, operator)

    store, former = cluster.parts.store, cluster.provider.issuer
    cluster.provider.issuer += "/new"
    new = cluster.provider.record(admin_group="root")
    if is_interrupted:  # after its first transaction
        await store.commit(Write((Replace(store.view.sign_on[SIGN_ON_ID], new),)))
    else:
        await cluster.sign_on.set(cluster.context(caller), new)
        assert not any(cluster.get_operator(operator.id).serials for operator in people)
    assert_all_ended()
    cluster.provider.issuer = former
    await cluster.connect(admin_group="root")
    assert_all_ended()
    assert (await sign_on_with_token(cluster, "p0")).created_at == people[0].created_at


@pytest.mark.control("T-233", without="cluster/control/callers.py::has_lost_provider")
async def test_login_outlives_its_provider_without_the_check(cluster, monkeypatch) -> None:
    await cluster.connect(admin_group="root")
    ann = await sign_on_with_token(cluster, "ann")
    await cluster.sign_on.remove(cluster.context())
    with pytest.raises(Unauthenticated):
        authenticate(cluster, ann)
    assert count_tokens(cluster) == 0
    await cluster.connect(admin_group="root")
    bob = await sign_on_with_token(cluster, "bob")
    monkeypatch.setattr(callers, "has_lost_provider", lambda *_: False)
    await cluster.sign_on.remove(cluster.context())
    assert authenticate(cluster, bob).role is Role.ADMIN


@pytest.mark.threat("T-232")
@pytest.mark.parametrize("how", ["login", "new admin group", "directory", "hand-over"])
async def test_token_of_a_demoted_admin_stays_ended_after_a_promotion(cluster, how) -> None:
    await cluster.connect(admin_group="root")
    bob = await sign_on_with_token(cluster, "bob")
    await cluster.login("bob", groups=["root"])
    assert count_tokens(cluster) == 1
    if how == "login":
        await cluster.login("bob", groups=[])
    elif how == "new admin group":
        await cluster.connect(admin_group="other")
        await cluster.connect(admin_group="root")
    elif how == "directory":
        settings = cluster.parts.store.view.sign_on[SIGN_ON_ID].record
        await cluster.replace_operator(apply_verdict(settings, bob, Verdict("dn", frozenset()), {}))
    else:
        await cluster.sign_on.admit(cluster.context(), bob.id, subject="somebody-else")
        await cluster.sign_on.admit(cluster.context(), bob.id, subject=bob.person.subject)
    assert count_tokens(cluster) == 0
    assert (await cluster.login("bob", groups=["root"]))["role"] == "admin"
    assert count_tokens(cluster) == 0


async def test_fetching_provider_keys_is_rate_limited(cluster: ProviderCluster) -> None:
    """Tokens with unknown key ids must not make the manager call the provider each time."""
    await cluster.connect()
    clock, paths = cluster.parts.clock, cluster.provider.requested_paths
    cluster.provider.signers = [generate_signer("second")]
    clock.advance(PAUSE_S)
    await asyncio.gather(*(cluster.login(name) for name in ("bob", "carol", "dave")))
    assert paths.count("/keys") == 2
    published = cluster.provider.signers
    cluster.provider.signers = [generate_signer("third")]
    invented = [cluster.issue_token("bob") for _ in range(5)]
    cluster.provider.signers = published
    found = await asyncio.gather(
        *(cluster.send_token(*proof, "192.0.2.66") for proof in invented),
        return_exceptions=True,
    )
    assert {type(error) for error in found} == {PermissionDenied}
    assert paths.count("/keys") == 2
    refused = cluster.parts.cases.refusals.take()
    assert [(entry.action, entry.count) for entry in refused] == [("operator.login", 5)]
    assert refused[0].detail == (
        "the ID token is signed by a key that the provider does not publish"
    )


async def test_identity_provider_outage_blocks_new_logins_but_existing_logins_stay_valid(
    cluster: ProviderCluster,
) -> None:
    await cluster.connect()
    reply = await cluster.login("bob")
    responses, clock = cluster.provider.response_overrides, cluster.parts.clock
    clock.advance(3_600)
    for response, reason in (
        ((503, b""), "status 503"),
        ((302, b""), "status 302"),
        ((200, b"<html>"), "cannot be read"),
        ((200, b"[" * 300_000), "too large"),
        ((200, b'{"keys": []}'), "no key"),
    ):
        responses["/keys"] = response
        with pytest.raises(Unavailable, match=reason):
            await cluster.login("bob")
        clock.advance(PAUSE_S)
    assert cluster.get_operator("bob-example.org").not_after > clock.now_s()
    assert reply["role"] == "member"
    with pytest.raises(InvalidRequest, match="no key"):
        await cluster.connect()


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [
        ({"issuer": "http://127.0.0.1"}, "reads https://"),
        ({"issuer": "https://ada:pw@idp.test"}, "reads https://"),
        ({"authorities": "no PEM"}, "no certificate"),
        ({"ttl_s": 25 * 3600.0}, "5 minutes to 24 hours"),
        ({"client_id": ""}, "not empty"),
        ({"admin_group": "\x1b"}, "printable"),
        ({"required_groups": ("",)}, "not empty"),
        ({"required_domains": ("@example.org",)}, "reads example.org"),
        ({"scopes": ("two words",)}, "one word"),
        ({"client_secret": SecretText(b"two\nlines")}, "one line"),
    ],
)
async def test_invalid_single_sign_on_settings_are_refused(
    cluster: ProviderCluster, wrong: dict[str, Any], reason: str
) -> None:
    record = msgspec.structs.replace(cluster.provider.record(), **wrong)
    with pytest.raises(InvalidRequest, match=reason):
        await cluster.sign_on.set(cluster.context(), record)
    assert cluster.provider.requested_paths == []
