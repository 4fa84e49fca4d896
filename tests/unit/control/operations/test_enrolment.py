"""Tests how nodes and operators get their first certificates and renew them, even if expired."""

from datetime import datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from strongroom.cluster.control.operations.authorities import Authorities
from strongroom.cluster.control.policy import Role
from strongroom.cluster.pki import csr
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.pki.trust_bundle import TrustBundle
from strongroom.cluster.protocol.api.enrolment import EnrolRequest, ReturnRequest
from strongroom.cluster.protocol.api.operators import OperatorDraft, SigningRequest
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.errors import (
    AlreadyExists,
    ClusterError,
    Evicted,
    InvalidName,
    InvalidRequest,
    MalformedJoinToken,
    PermissionDenied,
    SessionExpired,
    TokenRefused,
    Unauthenticated,
)
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.ids import NodeId, is_id
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.records.members import TokenRole
from tests.unit.control.lab import ADMIN, AUDITOR, ControlLab, build_operator

HERE = "127.0.0.1"


def read_serial(chain: object) -> str:
    import base64

    assert isinstance(chain, (list, tuple))
    first = chain[0]
    der = base64.b64decode(first) if isinstance(first, str) else first
    return format(x509.load_der_x509_certificate(der).serial_number, "x")


def decode_leaf(chain: object) -> bytes:
    import base64

    assert isinstance(chain, (list, tuple))
    return base64.b64decode(chain[0])


async def test_joined_node_authenticates_with_its_new_certificate(lab: ControlLab) -> None:
    token = await lab.create_token()
    reply = await lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "n1", HERE)
    node_id, serial = str(reply["node_id"]), read_serial(reply["certificate_chain"])
    principal = lab.principal(Kind.NODE, node_id, serial)
    assert principal.role is Role.NODE
    TrustBundle.from_dict(reply["bundle"]).verify(token.root_digest)
    assert reply["managers"] == ["127.0.0.1:7443"]
    assert reply["join_addresses"] == ["127.0.0.1:7444"]
    with pytest.raises(Unauthenticated):
        lab.principal(Kind.NODE, node_id, "abc")
    with pytest.raises(Unauthenticated):
        lab.principal(Kind.MANAGER, node_id, serial)


async def test_repeated_join_gets_the_same_reply_and_uses_the_token_once(lab: ControlLab) -> None:
    token = await lab.create_token(uses=2)
    request = csr.make_csr(csr.new_key())
    first = await lab.enrolment.join_node(token, request, "n1", HERE)
    again = await lab.enrolment.join_node(token, request, "n1", HERE)
    assert again == first
    stored = lab.view.join_tokens.get(token.token_id)
    assert stored is not None
    assert stored.record.uses_left == 1


@pytest.mark.threat("T-11")
async def test_single_use_token_refuses_a_second_node(lab: ControlLab) -> None:
    token = await lab.create_token()
    await lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "n1", HERE)
    with pytest.raises(TokenRefused):
        await lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "n2", HERE)


@pytest.mark.threat("T-11")
async def test_single_use_token_admits_one_of_two_concurrent_joins(
    lab: ControlLab, second: ControlLab
) -> None:
    import asyncio

    token = await lab.create_token()
    await second.view.wait_for(lab.view.revision, 30)
    results = await asyncio.gather(
        lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "n1", HERE),
        second.enrolment.join_node(token, csr.make_csr(csr.new_key()), "n2", HERE),
        return_exceptions=True,
    )
    assert sorted(isinstance(result, TokenRefused) for result in results) == [False, True]


@pytest.mark.threat("T-11")
async def test_all_invalid_tokens_get_the_same_error_message(lab: ControlLab) -> None:
    good = await lab.create_token()
    wrong_secret = JoinToken(good.root_digest, good.token_id, SecretBytes(bytes(32)))
    wrong_root = JoinToken("00" * 32, good.token_id, good.secret)
    expired = await lab.create_token(ttl_s=1)
    elsewhere = await lab.create_token(networks=["10.0.0.0/8"])
    named = await lab.create_token(name="other")
    manager = await lab.create_token(TokenRole.MANAGER)
    removed = await lab.create_token()
    await lab.tokens.remove(lab.context(), removed.token_id)
    lab.clock.advance(2)
    messages = set()
    for token in (wrong_secret, wrong_root, expired, elsewhere, named, manager, removed):
        with pytest.raises(TokenRefused) as refused:
            await lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "n1", HERE)
        messages.add(refused.value.message)
    assert len(messages) == 1
    await lab.enrolment.join_node(good, csr.make_csr(csr.new_key()), "n1", HERE)


PATHS = ("../../manager/m1", "n1/../admin", "/spire/agent", "%2e%2e%2fm1", "..")


@pytest.mark.threat("T-11")
@pytest.mark.parametrize("path", PATHS)
async def test_path_traversal_in_token_or_node_name_is_refused(lab: ControlLab, path: str) -> None:
    """A node's identity contains a path, so an attacker might put `../` in a join token or node
    name to obtain another identity. Both are refused. As a second defence, the identity uses a
    random id that depends on neither.
    """
    token = await lab.create_token()
    prefix, digest_and_more = token.format()[:8], token.format()[8:].split("-")
    for position in range(3):
        for spelt in (path, path.ljust(len(digest_and_more[position]), "a")):
            parts = [*digest_and_more[:position], spelt, *digest_and_more[position + 1 :]]
            with pytest.raises(MalformedJoinToken):
                JoinToken.parse(prefix + "-".join(parts))
    request = csr.make_csr(csr.new_key())
    with pytest.raises(InvalidRequest):
        await lab.enrolment.join_node(token, request, path, HERE)
    reply = await lab.enrolment.join_node(token, request, "n1", HERE)
    assert is_id(str(reply["node_id"]))
    assert token.token_id != reply["node_id"]


async def test_duplicate_node_name_is_refused_without_using_up_the_token(lab: ControlLab) -> None:
    await lab.join("n1")
    token = await lab.create_token()
    with pytest.raises(AlreadyExists, match="node rm N1"):
        await lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "N1", HERE)
    await lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "n2", HERE)


async def test_token_text_is_shown_once(lab: ControlLab) -> None:
    context = lab.context()
    first = await lab.tokens.create(context, TokenDraft(role="worker", ttl_s=3600))
    again = await lab.tokens.create(context, TokenDraft(role="worker", ttl_s=3600))
    secret = str(first.body["token"]).rpartition("-")[2]
    assert again.body == {**first.body, "token": None}
    assert secret not in repr(lab.tokens.list(AUDITOR)["tokens"])
    assert all(secret.encode() not in r.record.answer for r in lab.view.requests.values())


async def test_token_with_invalid_role_lifetime_or_uses_is_refused(lab: ControlLab) -> None:
    for role, ttl, uses in (
        (TokenRole.MANAGER, timedelta(hours=2), 1),
        (TokenRole.MANAGER, timedelta(hours=1), 2),
        (TokenRole.OPERATOR, timedelta(hours=1), 1),
        (TokenRole.WORKER, timedelta(0), 1),
    ):
        with pytest.raises(InvalidRequest):
            await lab.tokens.create(
                lab.context(), TokenDraft(role=role.value, ttl_s=ttl.total_seconds(), uses=uses)
            )


@pytest.mark.threat("T-12")
async def test_only_the_two_newest_node_certificates_stay_valid_after_renewal(lab: ControlLab):
    node_id = await lab.join("n1")
    stored = lab.view.nodes.get(node_id)
    assert stored is not None
    (first,) = stored.record.serials
    second = read_serial(
        (await lab.enrolment.renew_node(node_id, csr.make_csr(csr.new_key()))).chain
    )
    third = read_serial(
        (await lab.enrolment.renew_node(node_id, csr.make_csr(csr.new_key()))).chain
    )
    for serial in (second, third):
        lab.principal(Kind.NODE, node_id, serial)
    with pytest.raises(Unauthenticated):
        lab.principal(Kind.NODE, node_id, first)


async def test_repeating_a_renewal_with_the_same_key_leaves_the_current_certificate_valid(
    lab: ControlLab,
):
    """If renewal responses get lost, an agent keeps retrying with its old certificate, so retries
    must not invalidate that certificate.
    """
    node_id = await lab.join("n1")
    stored = lab.view.nodes.get(node_id)
    assert stored is not None
    (in_use,) = stored.record.serials
    request = csr.make_csr(csr.new_key())
    for _ in range(4):
        newest = read_serial((await lab.enrolment.renew_node(node_id, request)).chain)
    lab.principal(Kind.NODE, node_id, in_use)
    lab.principal(Kind.NODE, node_id, newest)


async def test_duplicate_renewal_request_does_not_invalidate_the_certificate_that_a_node_uses(
    lab: ControlLab,
):
    """An agent may time out on one manager and renew through another. If the first request is
    processed late, it must not invalidate the certificate that the agent received.
    """

    async def renew(request):
        return read_serial((await lab.enrolment.renew_node(node_id, request)).chain)

    node_id = await lab.join("n1")
    request = csr.make_csr(csr.new_key())
    for _ in range(20):
        arrived = await renew(request)
    late = await renew(request)
    lab.principal(Kind.NODE, node_id, arrived)
    assert len(lab.view.nodes[node_id].record.serials) <= 5

    await renew(csr.make_csr(csr.new_key()))  # its response may be lost
    lab.principal(Kind.NODE, node_id, arrived)
    await renew(csr.make_csr(csr.new_key()))
    for serial in (arrived, late):
        with pytest.raises(Unauthenticated):
            lab.principal(Kind.NODE, node_id, serial)


async def test_operators_certificate_stays_valid_if_renewal_responses_are_lost(lab: ControlLab):
    async def renew(serial):
        principal = lab.principal(Kind.OPERATOR, "eve", serial)
        reply = await lab.operators.renew(
            principal, SigningRequest(csr=csr.make_csr(csr.new_key()))
        )
        return read_serial(reply["certificate_chain"])

    await lab.operators.add(lab.context(), OperatorDraft(name="eve", role="admin"))
    first = await lab.operators.renew_as_root("eve", csr.make_csr(csr.new_key()))
    in_use = read_serial(first["certificate_chain"])
    for _ in range(4):
        arrived = await renew(in_use)
    await renew(arrived)
    with pytest.raises(Unauthenticated):
        lab.principal(Kind.OPERATOR, "eve", in_use)


async def test_removed_node_gets_evicted_error_and_cannot_renew(lab: ControlLab) -> None:
    node_id = await lab.join("n1")
    stored = lab.view.nodes.get(node_id)
    assert stored is not None
    await lab.nodes.remove(lab.context(), "n1")
    with pytest.raises(Evicted):
        lab.principal(Kind.NODE, node_id, stored.record.serials[0])
    with pytest.raises(Evicted):
        await lab.enrolment.renew_node(node_id, csr.make_csr(csr.new_key()))
    await lab.join("n1")


class OfflineNode:
    """A simulated node that joins the cluster and goes offline. It can later use its old key and
    certificate to ask for a new certificate.
    """

    def __init__(self, lab: ControlLab) -> None:
        self.lab = lab
        self.key = csr.new_key()
        self.certificate = b""
        self.node_id = NodeId("")

    async def join(self) -> None:
        token = await self.lab.create_token()
        reply = await self.lab.enrolment.join_node(token, csr.make_csr(self.key), "n1", HERE)
        self.certificate = decode_leaf(reply["certificate_chain"])
        self.node_id = NodeId(str(reply["node_id"]))

    async def request_return(self) -> object:
        request = csr.make_csr(csr.new_key())
        signature = csr.sign_return_request(self.key, request)
        return await self.lab.enrolment.return_node(
            HERE, ReturnRequest(certificate=self.certificate, csr=request, signature=signature)
        )


async def test_node_can_renew_an_expired_certificate_within_the_grace_period(lab: ControlLab):
    away = OfflineNode(lab)
    await away.join()
    lab.clock.advance(timedelta(days=1 + 6))
    reply = await away.request_return()
    assert isinstance(reply, dict)
    assert reply["node_id"] == away.node_id
    lab.principal(Kind.NODE, away.node_id, read_serial(reply["certificate_chain"]))


@pytest.mark.threat("T-28")
@pytest.mark.parametrize("is_recorded", [False, True])
async def test_node_can_renew_a_certificate_that_expired_during_a_long_cluster_outage(
    lab: ControlLab, is_recorded: bool
) -> None:
    """A node may renew an expired certificate only within a grace period. A cluster outage extends
    that period, because the node had no chance to renew.

    The extension must apply even before the manager has recorded the outage, as happens if its
    clock is corrected after it has started.
    """
    away = OfflineNode(lab)
    await away.join()
    await lab.run_rounds(lab.duty())
    lab.clock.advance(timedelta(days=21))
    if is_recorded:
        await lab.run_rounds(lab.duty())
    await away.request_return()
    await lab.run_rounds(lab.duty())
    lab.clock.advance(timedelta(days=8))  # the certificate expired before this second outage
    with pytest.raises(PermissionDenied):
        await away.request_return()


@pytest.mark.threat("T-28")
async def test_node_cannot_rejoin_with_a_wrong_key_or_a_superseded_certificate(
    lab: ControlLab,
):
    away = OfflineNode(lab)
    await away.join()
    request = csr.make_csr(csr.new_key())
    forged = csr.sign_return_request(csr.new_key(), request)
    with pytest.raises(PermissionDenied):
        await lab.enrolment.return_node(
            HERE, ReturnRequest(certificate=away.certificate, csr=request, signature=forged)
        )
    for _ in range(2):
        await lab.enrolment.renew_node(away.node_id, csr.make_csr(csr.new_key()))
    with pytest.raises(PermissionDenied):
        await away.request_return()


@pytest.mark.control("T-28", without="cluster/pki/csr.py::verify_return_request")
async def test_signature_check_is_what_stops_a_certificate_renewal_without_the_private_key(
    lab: ControlLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Certificates are public, so a node that renews an expired one must sign its request with the
    matching private key. The test shows that a request signed with another key is refused, and then
    disables the signature check to prove that this check caused the refusal.
    """
    away = OfflineNode(lab)
    await away.join()
    request = csr.make_csr(csr.new_key())
    forged = csr.sign_return_request(csr.new_key(), request)
    with pytest.raises(PermissionDenied):
        await lab.enrolment.return_node(
            HERE, ReturnRequest(certificate=away.certificate, csr=request, signature=forged)
        )
    monkeypatch.setattr(
        "strongroom.cluster.control.operations.enrolment.verify_return_request", lambda *_: None
    )
    assert await lab.enrolment.return_node(
        HERE, ReturnRequest(certificate=away.certificate, csr=request, signature=forged)
    )


@pytest.mark.threat("T-28")
async def test_offline_node_cannot_rejoin_with_a_forged_certificate(lab: ControlLab) -> None:
    """A node whose certificate expired too long ago may not rejoin. An attacker with that node's
    key could self-sign a copy of the certificate with a later expiry date, so the manager must not
    trust a date that its CA did not sign.
    """
    away = OfflineNode(lab)
    await away.join()
    lab.clock.advance(timedelta(days=9))
    away.certificate = forge_certificate(away, lab.clock.now() - timedelta(days=1))
    with pytest.raises(PermissionDenied):
        await away.request_return()


async def test_renewal_request_with_a_forged_certificate_does_not_lock_out_the_real_node(
    lab: ControlLab,
):
    away = OfflineNode(lab)
    await away.join()
    away.certificate = forge_certificate(away, lab.clock.now() + timedelta(days=2), serial=1)
    with pytest.raises(PermissionDenied):
        await away.request_return()
    assert not lab.view.nodes[away.node_id].record.waits


def forge_certificate(away: OfflineNode, not_after: datetime, serial: int = 0) -> bytes:
    old = x509.load_der_x509_certificate(away.certificate)
    names = old.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    forged = (
        x509.CertificateBuilder()
        .subject_name(old.subject)
        .issuer_name(old.issuer)
        .public_key(away.key.public_key())
        .serial_number(serial or old.serial_number)
        .not_valid_before(old.not_valid_before_utc)
        .not_valid_after(not_after)
        .add_extension(names.value, critical=True)
        .sign(away.key, hashes.SHA256())
    )
    return forged.public_bytes(serialization.Encoding.DER)


@pytest.mark.threat("T-28")
async def test_evicted_node_does_not_come_back(lab: ControlLab) -> None:
    away = OfflineNode(lab)
    await away.join()
    await lab.nodes.remove(lab.context(), "n1")
    with pytest.raises(Evicted):
        await away.request_return()


@pytest.mark.threat("T-27")
async def test_operator_can_enrol_only_once_and_can_then_renew_their_certificate(lab: ControlLab):
    response = await lab.operators.add(
        lab.context(), OperatorDraft(name="eve", role="deployer", labels={"team": "red"})
    )
    token = JoinToken.parse(str(response.body["token"]))
    request = csr.make_csr(csr.new_key())
    reply = await lab.operators.enrol(HERE, EnrolRequest(token=token.format(), csr=request))
    assert await lab.operators.enrol(HERE, EnrolRequest(token=token.format(), csr=request)) == reply
    with pytest.raises(TokenRefused):
        await lab.operators.enrol(
            HERE, EnrolRequest(token=token.format(), csr=csr.make_csr(csr.new_key()))
        )
    principal = lab.principal(Kind.OPERATOR, "eve", read_serial(reply["certificate_chain"]))
    assert principal.role == Role.DEPLOYER
    assert principal.labels == {"team": "red"}
    renewed = await lab.operators.renew(principal, SigningRequest(csr=csr.make_csr(csr.new_key())))
    lab.principal(Kind.OPERATOR, "eve", read_serial(renewed["certificate_chain"]))
    await lab.operators.renew_as_root("eve", csr.make_csr(csr.new_key()))
    await lab.operators.remove(lab.context(), "eve")
    with pytest.raises(Unauthenticated):
        lab.principal(Kind.OPERATOR, "eve", read_serial(renewed["certificate_chain"]))
    await lab.operators.add(lab.context(), OperatorDraft(name="eve", role="admin"))
    with pytest.raises(Unauthenticated):
        lab.principal(Kind.OPERATOR, "eve", read_serial(renewed["certificate_chain"]))


@pytest.mark.threat("T-27")
async def test_enrolment_token_of_a_removed_operator_is_refused(lab: ControlLab) -> None:
    response = await lab.operators.add(lab.context(), OperatorDraft(name="eve", role="auditor"))
    await lab.operators.remove(lab.context(), "eve")
    await lab.operators.add(lab.context(), OperatorDraft(name="eve", role="admin"))
    with pytest.raises(TokenRefused):
        await lab.operators.enrol(
            HERE, EnrolRequest(token=str(response.body["token"]), csr=csr.make_csr(csr.new_key()))
        )


async def test_deployer_cannot_be_created_without_labels(lab: ControlLab) -> None:
    with pytest.raises(InvalidRequest):
        await lab.operators.add(lab.context(), OperatorDraft(name="eve", role="deployer"))


async def test_only_admins_make_tokens_and_operators(lab: ControlLab) -> None:
    for principal in (AUDITOR, build_operator("dan", Role.DEPLOYER, team="red")):
        context = lab.context(principal)
        with pytest.raises(PermissionDenied):
            await lab.tokens.create(context, TokenDraft(role="worker", ttl_s=3600))
        with pytest.raises(PermissionDenied):
            await lab.operators.add(context, OperatorDraft(name="eve", role="admin"))
    await lab.tokens.create(lab.context(ADMIN), TokenDraft(role="worker", ttl_s=3600))


@pytest.mark.threat("T-12")
async def test_certificate_of_another_cluster_is_refused(lab: ControlLab) -> None:
    from strongroom.cluster.control.callers import principal_of
    from strongroom.cluster.protocol.identity import Caller, SpiffeId

    node_id = await lab.join("n1")
    stored = lab.view.nodes.get(node_id)
    assert stored is not None
    serial = int(stored.record.serials[0], 16)
    for domain, expected in (("lab.example", None), ("other.example", Unauthenticated)):
        caller = Caller(SpiffeId(domain, Kind.NODE, node_id), serial, "f", 0.0)
        met: type[ClusterError] | None = None
        try:
            principal_of(caller, lab.view)
        except ClusterError as error:
            met = type(error)
        assert met is expected


@pytest.mark.parametrize("change", ["another token", "an hour", "a removal", "a renewal"])
async def test_repeated_join_is_refused_after_an_hour_or_if_the_token_or_node_has_changed(
    lab, change
):
    token, request = await lab.create_token(ttl_s=86_400), csr.make_csr(csr.new_key())
    reply = await lab.enrolment.join_node(token, request, "n1", HERE)
    if change == "another token":
        token = await lab.create_token(name="n2")
    elif change == "an hour":
        lab.clock.advance(3_600)
    elif change == "a removal":
        await lab.nodes.remove(lab.context(), "n1")
    else:
        await lab.enrolment.renew_node(reply["node_id"], request)
    with pytest.raises(TokenRefused):
        await lab.enrolment.join_node(token, request, "n1", HERE)


async def test_node_needs_a_valid_name_from_its_request_or_its_token(lab):
    request, named = csr.make_csr(csr.new_key()), await lab.create_token(name="n1")
    for token, name in ((await lab.create_token(), ""), (named, "no/name")):
        with pytest.raises(InvalidName):
            await lab.enrolment.join_node(token, request, name, HERE)
    reply = await lab.enrolment.join_node(named, request, "", HERE)
    assert lab.view.nodes[reply["node_id"]].record.name == "n1"


@pytest.mark.parametrize("drained", [False, True])
async def test_creator_of_a_join_token_with_the_drained_flag_is_recorded_as_draining_the_node(
    lab, drained
):
    token = await lab.create_token(drained=drained)
    reply = await lab.enrolment.join_node(token, csr.make_csr(csr.new_key()), "n1", HERE)
    node = lab.view.nodes[reply["node_id"]].record
    assert node.availability_by == (ADMIN.name if drained else "")


async def test_renewal_is_refused_for_an_unknown_node_or_a_superseded_certificate(lab):
    request = csr.make_csr(csr.new_key())
    with pytest.raises(Evicted):
        await lab.enrolment.renew_node(lab.entropy.id(), request)
    with pytest.raises(SessionExpired):
        await lab.enrolment.renew_node(await lab.join("n1"), request, ["abc"])


async def test_ca_rotation_keeps_asking_a_node_to_renew_until_it_uses_a_new_certificate(lab):
    node_id, step_of = await lab.join("n1"), lab.enrolment.step_to_renew_in
    await Authorities(lab.requests, lab.entropy).rotate(lab.context(), "control")
    assert step_of(node_id)
    assert not step_of(lab.entropy.id())
    await lab.enrolment.renew_node(node_id, csr.make_csr(csr.new_key()))
    newest, older = lab.view.nodes[node_id].record.serials
    assert not step_of(node_id)
    assert not step_of(node_id, [newest])
    assert step_of(node_id, [older])
