"""Who gets a certificate for an ID token: with a real store, and a provider on loopback."""

import asyncio
import json
from base64 import urlsafe_b64decode
from typing import Any

import msgspec
import pytest

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.operations import operators
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.requests import RequestContext
from strongroom.cluster.features.sign_on import admission
from strongroom.cluster.features.sign_on import id_token as id_token_module
from strongroom.cluster.features.sign_on.admission import MACHINES, MOST_TAKEN
from strongroom.cluster.features.sign_on.identity import SignedOn
from strongroom.cluster.features.sign_on.provider_keys import PAUSE_S
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.operators import OperatorDraft, SigningRequest
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    Unavailable,
)
from strongroom.cluster.protocol.identity import Kind, SpiffeId
from strongroom.cluster.protocol.secret_bytes import SecretText
from strongroom.cluster.store.records.members import OperatorRole
from strongroom.cluster.store.view import View
from tests.harness.servers.id_tokens import (
    new_signer,
)
from tests.servers.features.sign_on.scene import ADMIN, Scene, scene

__all__ = ["scene"]


async def test_a_person_gets_a_certificate_for_hours(scene: Scene) -> None:
    with pytest.raises(NotFound, match="sign-on set"):
        await scene.login("bob")
    await scene.connect(ttl_s=3_600.0, admin_group="platform")
    reply = await scene.login("bob", groups=["web", "everyone"])
    assert reply["name"] == "bob-example.org"
    assert reply["role"] == "member"
    bob = scene.operator("bob-example.org")
    assert bob.role is OperatorRole.MEMBER
    assert bob.groups == ("web", "everyone")
    assert bob.not_after - scene.founded.clock.now_s() == pytest.approx(3_600, abs=1)
    await scene.login("bob", groups=["platform"], email="new-name@example.org")
    assert scene.operator("bob-example.org").role is OperatorRole.ADMIN
    assert len(scene.operator("bob-example.org").serials) == 2
    await scene.login("bob", groups=None)
    assert scene.operator("bob-example.org").role is OperatorRole.MEMBER


@pytest.mark.threat("T-105")
async def test_an_id_token_is_taken_once_and_a_lost_answer_repeated(scene: Scene) -> None:
    await scene.connect(device_codes=True)
    token, csr = scene.proof("bob", nonce=None)
    reply = await scene.send_token(token, csr, "192.0.2.7")
    assert await scene.send_token(token, csr, "192.0.2.8") == reply
    with pytest.raises(PermissionDenied, match="used before"):
        await scene.send_token(token, make_csr(new_key()), "192.0.2.7")
    await scene.login("bob")
    with pytest.raises(PermissionDenied, match="used before"):
        await scene.send_token(token, csr, "192.0.2.7")
    for count in range(MOST_TAKEN - 2):
        await scene.login("bob", exp=int(scene.founded.clock.now_s()) + 60 + count)
    with pytest.raises(PermissionDenied, match="too often"):
        await scene.login("bob")
    assert len(scene.operator("bob-example.org").serials) == MACHINES
    scene.founded.clock.advance(700)
    await scene.login("bob")
    assert len(scene.operator("bob-example.org").taken) == 1


@pytest.mark.threat("T-105")
@pytest.mark.control("T-105", without="cluster/features/sign_on/id_token.py::check_nonce")
async def test_copied_id_token_is_worth_nothing_with_another_key(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    await scene.connect()
    copied, _ = scene.proof("bob")
    with pytest.raises(PermissionDenied, match="another key"):
        await scene.send_token(copied, make_csr(new_key()), "192.0.2.66")
    monkeypatch.setattr(id_token_module, "check_nonce", lambda *_, **__: None)
    stolen = await scene.send_token(copied, make_csr(new_key()), "192.0.2.66")
    assert stolen["name"] == "bob-example.org"


@pytest.mark.threat("T-106")
@pytest.mark.control("T-106", without="cluster/features/sign_on/id_token.py::signed_claims")
async def test_nobody_signs_for_the_provider(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    await scene.connect(admin_group="platform")
    right = scene.provider.signers
    scene.provider.signers = [new_signer()]
    forged = scene.proof("mallory", groups=["platform"])
    scene.provider.signers = right
    with pytest.raises(PermissionDenied, match="not signed"):
        await scene.send_token(*forged, "192.0.2.66")

    def unsigned(text: str, _keys: object) -> object:
        payload = text.split(".")[1]
        return json.loads(urlsafe_b64decode(payload + "=" * (-len(payload) % 4)))

    monkeypatch.setattr(id_token_module, "signed_claims", unsigned)
    assert (await scene.send_token(*forged, "192.0.2.66"))["role"] == "admin"


@pytest.mark.threat("T-107")
@pytest.mark.control("T-107", without="cluster/features/sign_on/identity.py::find_operator")
async def test_a_name_at_the_provider_takes_over_no_operator(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The cluster's first admin is ada; bob signed on before another one got his name."""
    await scene.connect(name_claim="preferred_username")
    await scene.login("bob", preferred_username="bob")
    for name, whose in (("Ada", "certificate of their own"), ("BOB", "another person")):
        with pytest.raises(PermissionDenied, match=whose):
            await scene.login("mallory", preferred_username=name)

    def by_name(view: View, who: SignedOn) -> object:
        return view.operators.get(who.name)

    monkeypatch.setattr(admission, "find_operator", by_name)
    assert (await scene.login("mallory", preferred_username="Ada"))["name"] == "ada"


@pytest.mark.threat("T-107")
async def test_who_was_removed_stays_out_until_an_admin_admits_them(scene: Scene) -> None:
    cases = scene.founded.cases
    await scene.connect()
    await scene.login("bob")
    with pytest.raises(Conflict, match="not removed"):
        await scene.sign_on.admit(scene.context(), "bob-example.org")
    await cases.operators.remove(scene.context(), "bob-example.org")
    for email in ("bob@example.org", "robert@example.org"):
        with pytest.raises(PermissionDenied, match=r"operator admit bob-example\.org"):
            await scene.login("bob", email=email)
    for role in (OperatorRole.ADMIN, OperatorRole.AUDITOR):
        with pytest.raises(Conflict, match="operator admit"):
            await cases.operators.add(
                scene.context(), OperatorDraft(name="bob-example.org", role=role.value)
            )
    await scene.sign_on.admit(scene.context(), "bob-example.org")
    assert (await scene.login("bob", email="robert@example.org"))["name"] == "robert-example.org"
    with pytest.raises(NotFound):
        await scene.sign_on.admit(scene.context(), "bob-example.org")


@pytest.mark.threat("T-108")
@pytest.mark.control("T-108", without="cluster/control/operations/operators.py::check_renewable")
async def test_who_left_the_provider_has_no_access_after_hours(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    await scene.connect()
    await scene.login("bob")
    cases, domain = scene.founded.cases, scene.founded.founding.contents.trust_domain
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


async def test_nobody_signs_on_after_the_provider_is_removed(scene: Scene) -> None:
    await scene.connect()
    assert scene.sign_on.show(ADMIN)["issuer"] == scene.provider.issuer
    await scene.sign_on.remove(scene.context())
    with pytest.raises(NotFound):
        await scene.login("bob")


async def test_new_keys_are_fetched_once_and_seldom(scene: Scene) -> None:
    """Tokens with invented keys do not make a manager call the provider each time."""
    await scene.connect()
    clock, asked = scene.founded.clock, scene.provider.asked
    scene.provider.signers = [new_signer("second")]
    clock.advance(PAUSE_S)
    await asyncio.gather(*(scene.login(name) for name in ("bob", "carol", "dave")))
    assert asked.count("/keys") == 2
    published = scene.provider.signers
    scene.provider.signers = [new_signer("third")]
    invented = [scene.proof("bob") for _ in range(5)]
    scene.provider.signers = published
    found = await asyncio.gather(
        *(scene.send_token(*proof, "192.0.2.66") for proof in invented),
        return_exceptions=True,
    )
    assert {type(one) for one in found} == {PermissionDenied}
    assert asked.count("/keys") == 2
    refused = scene.founded.cases.refusals.take()
    assert [(one.action, one.count) for one in refused] == [("operator.login", 5)]
    assert refused[0].detail == (
        "the ID token is signed by a key that the provider does not publish"
    )


async def test_a_provider_that_does_not_answer_is_named(scene: Scene) -> None:
    """Whoever is signed on stays so. The next manager that is asked finds out by itself."""
    await scene.connect()
    reply = await scene.login("bob")
    answers, clock = scene.provider.answers, scene.founded.clock
    clock.advance(3_600)
    for answer, reason in (
        ((503, b""), "status 503"),
        ((302, b""), "status 302"),
        ((200, b"<html>"), "cannot be read"),
        ((200, b"[" * 300_000), "too large"),
        ((200, b'{"keys": []}'), "no key"),
    ):
        answers["/keys"] = answer
        with pytest.raises(Unavailable, match=reason):
            await scene.login("bob")
        clock.advance(PAUSE_S)
    assert scene.operator("bob-example.org").not_after > clock.now_s()
    assert reply["role"] == "member"
    with pytest.raises(InvalidRequest, match="no key"):
        await scene.connect()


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
async def test_wrong_settings_are_refused(scene: Scene, wrong: dict[str, Any], reason: str) -> None:
    record = msgspec.structs.replace(scene.provider.record(), **wrong)
    with pytest.raises(InvalidRequest, match=reason):
        await scene.sign_on.set(scene.context(), record)
    assert scene.provider.asked == []
