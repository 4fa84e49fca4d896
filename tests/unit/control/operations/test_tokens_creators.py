"""An unused token ends when its creator is removed or loses the right to create it."""

from datetime import timedelta

import pytest
from msgspec.structs import replace

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.operations.managers import ManagerAddresses
from strongroom.cluster.control.policy import Principal, Role
from strongroom.cluster.control.rules.identity import token_creators
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.pki.join_token import JoinToken
from strongroom.cluster.protocol.api.enrolment import EnrolRequest
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.tokens import TokenDraft, TrustTokenDraft
from strongroom.cluster.protocol.errors import StaleVersion, TokenRefused
from strongroom.cluster.store.records.members import OperatorRole, Person
from strongroom.cluster.store.steps import Remove, Write
from tests.unit.control.lab import AUDITOR, ControlLab, build_operator
from tests.unit.control.operations.trust_tokens import build_node_trust, spend_trust_token

BOB = build_operator("bob", Role.ADMIN)
KINDS = ("worker", "manager", "trust", "operator")
HERE = "127.0.0.1"


async def add_bob(lab: ControlLab) -> None:
    added = await lab.operators.add(lab.context(), OperatorDraft(name="bob", role="admin"))
    await use_token(lab, "operator", JoinToken.parse(added.body["token"]))


async def create_token(lab: ControlLab, kind: str = "worker", by: Principal = BOB) -> JoinToken:
    context = lab.context(by)
    if kind == "operator":
        result = await lab.operators.add(context, OperatorDraft(name="new", role="admin"))
    elif kind == "trust":
        await lab.join("n1")
        result = await build_node_trust(lab).create_token(context, "n1", TrustTokenDraft(ttl_s=900))
    else:
        result = await lab.tokens.create(context, TokenDraft(role=kind, ttl_s=900))
    return JoinToken.parse(result.body["token"])


async def use_token(lab: ControlLab, kind: str, token: JoinToken) -> None:
    csr = make_csr(new_key())
    if kind == "operator":
        await lab.operators.enrol(HERE, EnrolRequest(token=token.format(), csr=csr))
    elif kind == "trust":
        await spend_trust_token(lab, token, "n1")
    elif kind == "manager":
        addresses = ManagerAddresses("127.0.0.2:7443", "127.0.0.2:7444", "127.0.0.2:7445")
        await lab.managers.join(token, csr, b"key", "m2", addresses, bytes, HERE)
    else:
        await lab.enrolment.join_node(token, csr, token.token_id, HERE)


async def works(lab: ControlLab, token: JoinToken, kind: str = "worker") -> bool:
    """Use `token`, and check that `token ls` had predicted the outcome."""
    is_listed = token.token_id in {row["id"] for row in lab.tokens.list(AUDITOR)["tokens"]}
    try:
        await use_token(lab, kind, token)
    except TokenRefused:
        assert not is_listed
        return False
    assert is_listed
    return True


async def change_bob(lab: ControlLab, **fields: object) -> None:
    await lab.write(replace(lab.view.operators["bob"].record, **fields))


async def create_token_of_format_8(lab: ControlLab) -> JoinToken:
    token = await create_token(lab)
    await lab.write(replace(lab.view.join_tokens[token.token_id].record, creator=None))
    return token


@pytest.mark.threat("T-232")
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_removed", [False, True])
async def test_token_works_until_its_creator_is_removed(lab, kind, is_removed):
    await add_bob(lab)
    token = await create_token(lab, kind)
    if is_removed:
        assert (await lab.operators.remove(lab.context(), "bob")).body["tokens"] == [token.token_id]
    assert await works(lab, token, kind) is not is_removed


@pytest.mark.control("T-232", without="cluster/control/rules/identity/token_creators.py::has_ended")
async def test_removed_admin_enrols_a_new_admin_without_the_check(lab, monkeypatch):
    await add_bob(lab)
    token = await create_token(lab, "operator")
    await lab.operators.remove(lab.context(), "bob")
    assert not await works(lab, token, "operator")
    monkeypatch.setattr(token_creators, "has_ended", lambda *_: False)
    assert await works(lab, token, "operator")


async def test_removal_leaves_the_tokens_of_colleagues_and_of_the_admin_socket(lab):
    await add_bob(lab)
    tokens = [await lab.create_token(), await create_token(lab, by=LOCAL_ROOT)]
    await lab.operators.remove(lab.context(), "bob")
    await lab.run_rounds(lab.duty())
    assert [await works(lab, token) for token in tokens] == [True, True]


@pytest.mark.threat("T-232")
@pytest.mark.parametrize("create", [create_token, create_token_of_format_8])
@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_token_does_not_return_when_its_creators_name_is_reused(lab, create, is_forgotten):
    await add_bob(lab)
    token = await create(lab)
    await lab.operators.remove(lab.context(), "bob")
    if is_forgotten:  # as by `operator admit`
        await lab.store.commit(Write((Remove(lab.view.operators["bob"]),)))
        assert not await works(lab, token)
        lab.clock.advance(timedelta(seconds=1))
    await add_bob(lab)
    assert not await works(lab, token)
    assert await works(lab, await create_token(lab))


@pytest.mark.threat("T-232")
@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, True),
        ({"removed_at": 1.0}, False),
        ({"role": OperatorRole.MEMBER}, False),
        ({"person": Person("https://removed.example", "1")}, False),
    ],
)
async def test_token_from_before_the_upgrade_follows_what_happened_before_it(lab, fields, expected):
    await add_bob(lab)
    token = await create_token_of_format_8(lab)
    await change_bob(lab, **fields)
    assert await works(lab, token) is expected


@pytest.mark.threat("T-232")
@pytest.mark.parametrize("create", [create_token, create_token_of_format_8])
async def test_revoking_an_admins_certificates_ends_their_tokens(lab, create):
    await add_bob(lab)
    token = await create(lab)
    await lab.operators.add_again(lab.context(), "bob")
    assert not await works(lab, token)


@pytest.mark.parametrize("between", [OperatorRole.ADMIN, OperatorRole.MEMBER])
@pytest.mark.parametrize("create", [create_token, create_token_of_format_8])
async def test_token_survives_only_if_its_creator_was_an_admin_throughout(lab, create, between):
    await add_bob(lab)
    token = await create(lab)
    for role in (between, OperatorRole.ADMIN):
        await lab.write(token_creators.with_role(lab.view.operators["bob"].record, role))
    assert await works(lab, token) is (between is OperatorRole.ADMIN)


async def test_token_is_not_usable_once_it_is_used_up_or_has_expired(lab):
    await add_bob(lab)
    token = lab.view.join_tokens[(await create_token(lab)).token_id].record
    assert token_creators.is_usable(lab.view, token, token.expires_at - 1)
    assert not token_creators.is_usable(lab.view, token, token.expires_at)
    assert not token_creators.is_usable(lab.view, replace(token, uses_left=0), token.created_at)


async def test_token_of_a_damaged_operator_is_refused_but_not_deleted(lab):
    await add_bob(lab)
    token = lab.view.join_tokens[(await create_token(lab)).token_id].record
    lab.view.operators.poison("a test")
    assert token_creators.has_ended(lab.view, token)
    assert not token_creators.is_obsolete(lab.view, token)


async def test_new_token_works_although_its_managers_clock_is_behind(lab):
    await add_bob(lab)
    await change_bob(lab, created_at=lab.clock.now_s() + 60)
    assert await works(lab, await create_token(lab))


@pytest.mark.threat("T-232")
@pytest.mark.parametrize("kind", KINDS)
async def test_use_of_a_token_is_not_committed_after_its_creators_removal(lab, kind, monkeypatch):
    await add_bob(lab)
    token, update = await create_token(lab, kind), lab.store.update

    async def remove_before_commit(decide):
        write = decide(lab.view)
        monkeypatch.setattr(lab.store, "update", update)
        await lab.operators.remove(lab.context(), "bob")
        await lab.store.commit(write)

    monkeypatch.setattr(lab.store, "update", remove_before_commit)
    with pytest.raises(StaleVersion):
        await use_token(lab, kind, token)


async def test_cleanup_deletes_ended_tokens_but_not_the_record_of_a_used_one(lab):
    await add_bob(lab)
    used, unused = await create_token(lab), await create_token(lab)
    assert await works(lab, used)
    await lab.operators.remove(lab.context(), "bob")
    await lab.run_rounds(lab.duty())
    assert used.token_id in lab.view.join_tokens
    assert unused.token_id not in lab.view.join_tokens
