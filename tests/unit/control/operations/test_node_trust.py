"""A trust token gives one node a new key, once, and ends all use of its old certificate."""

import pytest

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.operations import node_trust
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.api.nodes import NodeChange
from strongroom.cluster.protocol.api.tokens import TrustTokenDraft
from strongroom.cluster.protocol.errors import (
    InvalidRequest,
    NodeNotFound,
    PermissionDenied,
    SessionExpired,
    TokenRefused,
    Unauthenticated,
)
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.protocol.ids import check_name
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, ControlLab
from tests.unit.control.operations.trust_tokens import (
    build_node_trust,
    create_trust_token,
    get_node_serials,
    spend_trust_token,
)


@pytest.mark.threat("T-131")
async def test_token_for_replacing_a_node_key_works_only_once(lab: ControlLab) -> None:
    node_id = await lab.join("n1")
    await lab.nodes.update(lab.context(), "n1", NodeChange(add_labels={"rack": "a"}))
    (old,), token, key = (
        get_node_serials(lab, node_id),
        await create_trust_token(lab, "n1"),
        new_key(),
    )
    reply = await spend_trust_token(lab, token, node_id, key)
    assert await spend_trust_token(lab, token, node_id, key) == reply, (
        "the response may have been lost"
    )
    with pytest.raises(TokenRefused, match="strongroom node trust"):
        await spend_trust_token(lab, token, node_id)
    (new,) = get_node_serials(lab, node_id)
    assert lab.principal(Kind.NODE, node_id, new)
    with pytest.raises(Unauthenticated):
        lab.principal(Kind.NODE, node_id, old)
    assert lab.nodes.inspect(ADMIN, "n1")["labels"] == {"rack": "a"}


@pytest.mark.threat("T-131")
async def test_token_for_replacing_a_node_key_needs_an_admin_and_lasts_at_most_24_hours(
    lab: ControlLab,
):
    await lab.join("n1")
    for principal in (DEPLOYER, AUDITOR):
        with pytest.raises(PermissionDenied):
            await build_node_trust(lab).create_token(
                lab.context(principal), "n1", TrustTokenDraft(ttl_s=60.0)
            )
    for ttl_s in (0.0, 86_401.0, 1e300):
        with pytest.raises(InvalidRequest, match="24 hours"):
            await build_node_trust(lab).create_token(
                lab.context(), "n1", TrustTokenDraft(ttl_s=ttl_s)
            )


@pytest.mark.threat("T-131")
async def test_root_user_can_create_a_token_that_replaces_the_key_of_one_node(lab):
    node_id, _ = await lab.join("n1"), await lab.join("n2")
    (old,), draft = get_node_serials(lab, node_id), TrustTokenDraft(ttl_s=60.0)
    created = await build_node_trust(lab).create_token(lab.context(LOCAL_ROOT), "n1", draft)
    token = JoinToken.parse(created.body["token"])
    with pytest.raises(PermissionDenied, match="for node n1"):
        await spend_trust_token(lab, token, "n2")
    assert (await spend_trust_token(lab, token, "n1"))["node_id"] == node_id
    with pytest.raises(Unauthenticated):
        lab.principal(Kind.NODE, node_id, old)


@pytest.mark.threat("T-131")
async def test_token_for_replacing_a_node_key_cannot_be_used_for_anything_else(lab: ControlLab):
    key = new_key()
    first, second = await lab.join("n1", key=key), await lab.join("n2")
    token = await create_trust_token(lab, "n1")
    (listed,) = lab.tokens.list(ADMIN)["tokens"]
    assert listed["role"] == "trust"
    assert listed["name"] == "n1"
    with pytest.raises(InvalidRequest):  # so a manager of an earlier release lets nobody join
        check_name(lab.view.join_tokens.get(token.token_id).record.name)
    for name in ("", "n3"):
        with pytest.raises(PermissionDenied, match="trust token"):
            await lab.enrolment.join_node(token, make_csr(new_key()), name, "192.0.2.1")
    with pytest.raises(PermissionDenied, match="for node n1"):
        await spend_trust_token(lab, token, second)
    with pytest.raises(PermissionDenied, match="only a new key"):
        await spend_trust_token(lab, token, first, key)
    with pytest.raises(TokenRefused):
        await spend_trust_token(lab, await lab.create_token(name="n1"), first)
    assert (await spend_trust_token(lab, token, first))["node_id"] == first


@pytest.mark.threat("T-131")
async def test_token_for_replacing_a_node_key_fails_if_superseded_expired_or_on_a_wrong_network(
    lab: ControlLab,
):
    node_id = await lab.join("n1")
    replaced, elsewhere = (
        await create_trust_token(lab, "n1"),
        await create_trust_token(lab, "n1", "10.0.0.0/8"),
    )
    for token in (replaced, elsewhere):
        with pytest.raises(TokenRefused):
            await spend_trust_token(lab, token, node_id)
    expired = await create_trust_token(lab, "n1")
    lab.clock.advance(3600.0)
    with pytest.raises(TokenRefused):
        await spend_trust_token(lab, expired, node_id)


@pytest.mark.control(
    "T-131", without="cluster/control/operations/node_trust.py::_find_token_and_node"
)
async def test_evicted_node_gets_no_certificate(lab: ControlLab, monkeypatch: pytest.MonkeyPatch):
    node_id = await lab.join("n1")
    token = await create_trust_token(lab, "n1")
    await lab.nodes.remove(lab.context(), "n1")
    with pytest.raises(NodeNotFound):
        await create_trust_token(lab, node_id)
    successor = await lab.join("n1")
    for claimed in (node_id, successor):
        with pytest.raises(TokenRefused):
            await spend_trust_token(lab, token, claimed)
    monkeypatch.setattr(
        node_trust,
        "_find_token_and_node",
        lambda view, token: (view.join_tokens.get(token.token_id), view.nodes.get(node_id)),
    )
    assert (await spend_trust_token(lab, token, node_id))["certificate_chain"]


@pytest.mark.threat("T-132")
async def test_node_cannot_renew_its_certificate_with_a_key_that_has_been_replaced(
    lab: ControlLab,
):
    node_id = await lab.join("n1")
    old = get_node_serials(lab, node_id)
    await spend_trust_token(lab, await create_trust_token(lab, "n1"), node_id)
    with pytest.raises(SessionExpired):
        await lab.enrolment.renew_node(node_id, make_csr(new_key()), old)
    assert await lab.enrolment.renew_node(
        node_id, make_csr(new_key()), get_node_serials(lab, node_id)
    )
