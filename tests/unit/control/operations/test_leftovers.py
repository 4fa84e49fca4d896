"""What a removed admin created is listed until someone removes or accepts it."""

from datetime import timedelta

import msgspec
import pytest

from strongroom.cluster.control.operations import operators
from strongroom.cluster.control.operations.leftovers import Leftovers
from strongroom.cluster.control.operations.waiting_rights import WaitingRights
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.rights.leftovers import describe_origin
from strongroom.cluster.control.rules.rights.waiting_rights import suspend_members
from strongroom.cluster.manager.reporting.rights_findings import rights_that_wait
from strongroom.cluster.pki.csr import make_csr, new_key
from strongroom.cluster.protocol.api.enrolment import EnrolRequest
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.rights import LeftoverChoice
from strongroom.cluster.protocol.api.tokens import TokenDraft
from strongroom.cluster.protocol.errors import NotFound, PermissionDenied
from strongroom.cluster.store.records.cluster import ManagerRecord, ManagerState
from strongroom.cluster.store.records.members import Level, OperatorRecord, OperatorRole, TeamRecord
from strongroom.cluster.store.steps import Remove, Write
from tests.unit.control.lab import ADMIN, AUDITOR, DEPLOYER, build_operator

BOB = build_operator("bob", Role.ADMIN)


async def add_admin(lab, name, by=ADMIN):
    lab.clock.advance(timedelta(seconds=1))
    await lab.operators.add(lab.context(by), OperatorDraft(name=name, role="admin"))
    return build_operator(name, Role.ADMIN)


async def suspend_others(lab, *, retains_serials):
    """Suspend every operator but `ADMIN`, as a restore or a quorum recovery does."""
    own = lab.view.operators[ADMIN.name.rpartition("/")[2]].record
    await lab.store.commit(Write(tuple(suspend_members(lab.view, retains_serials=retains_serials))))
    await lab.write(own)


def list_leftovers(lab, principal=ADMIN):
    return {
        row["id"]: row["command"]
        for row in Leftovers(lab.requests).list(principal, "")["leftovers"]
    }


@pytest.mark.threat("T-137")
@pytest.mark.control("T-137", without="cluster/control/rules/rights/leftovers.py::find_leftovers")
async def test_removing_an_admin_also_lists_the_admins_that_they_created_indirectly(
    lab, monkeypatch
):
    async def identity_outlives(leaver):
        between = await add_admin(lab, f"{leaver}-1", await add_admin(lab, leaver))
        await add_admin(lab, f"{leaver}-2", between)
        for leftover in (await lab.operators.remove(lab.context(), leaver)).body["leftovers"]:
            await lab.operators.remove(lab.context(), leftover["command"][-1])
        return lab.view.operators[f"{leaver}-2"].record.removed_at is None

    assert not await identity_outlives("bob")
    monkeypatch.setattr(operators, "find_leftovers", lambda *_: [])
    assert await identity_outlives("eve")


@pytest.mark.threat("T-137")
async def test_removing_an_admin_lists_the_operators_to_whom_they_gave_new_credentials(lab):
    await add_admin(lab, "carol")
    bob, dave = await add_admin(lab, "bob"), await add_admin(lab, "dave")
    for admin in (bob, bob, dave):
        token = (await lab.operators.add_again(lab.context(admin), "carol")).body["token"]
        await lab.operators.enrol("127.0.0.1", EnrolRequest(token=token, csr=make_csr(new_key())))
    lab.clock.advance(timedelta(days=30))
    await lab.run_rounds(lab.duty())
    retained = [stored.record.id for stored in lab.view.join_tokens.values()]
    assert len(retained) == 2
    with pytest.raises(NotFound):
        await lab.tokens.remove(lab.context(bob), retained[0])
    await lab.operators.remove(lab.context(), "bob")
    assert list_leftovers(lab) == {"operator/carol": ["operator", "rm", "carol"]}
    await lab.operators.remove(lab.context(), "carol")
    assert list_leftovers(lab) == {}


async def test_admin_can_confirm_their_own_account_after_its_creator_is_removed(lab):
    carol = await add_admin(lab, "carol", await add_admin(lab, "bob"))
    await add_admin(lab, "dave", carol)
    await lab.operators.remove(lab.context(carol), "bob")
    assert list_leftovers(lab, carol) == {
        "operator/carol": ["operator", "accept", "bob", "operator/carol"]
    }
    assert set(list_leftovers(lab, AUDITOR)) == {"operator/carol", "operator/dave"}
    accept = Leftovers(lab.requests).accept
    with pytest.raises(PermissionDenied):
        list_leftovers(lab, DEPLOYER)
    with pytest.raises(NotFound, match="no leftover of bob"):
        await accept(lab.context(carol), LeftoverChoice(operator="bob", ids=["operator/ada"]))
    await accept(lab.context(carol), LeftoverChoice(operator="bob", ids=["operator/carol"]))
    assert list_leftovers(lab) == {}


async def test_new_admin_is_not_confused_with_a_removed_admin_of_the_same_name(lab):
    await add_admin(lab, "old", await add_admin(lab, "bob"))
    await lab.operators.remove(lab.context(), "bob")
    await add_admin(lab, "new", await add_admin(lab, "bob"))
    assert set(list_leftovers(lab)) == {"operator/old"}


async def test_restore_does_not_confuse_a_removed_admin_with_a_new_admin_of_the_same_name(
    lab,
):
    await add_admin(lab, "old", await add_admin(lab, "bob"))
    await lab.operators.remove(lab.context(), "bob")
    await add_admin(lab, "new", await add_admin(lab, "bob"))

    for _ in range(2):
        await lab.store.commit(Write(tuple(suspend_members(lab.view, retains_serials=False))))
        for name in set(lab.view.operators) - {"bob"}:
            record = lab.view.operators[name].record
            await lab.write(msgspec.structs.replace(record, removed_at=None))
        await add_admin(lab, "bob")
        assert set(list_leftovers(lab)) == {"operator/old"}
    origins = [
        describe_origin(lab.view, BOB.name, lab.view.operators[name].record.created_at)
        for name in ("old", "new")
    ]
    assert origins == [", created by bob, who was removed", ", created by bob"]
    await lab.operators.remove(lab.context(), "bob")
    assert set(list_leftovers(lab)) == {"operator/old", "operator/new"}


async def test_audit_log_is_used_to_find_who_created_an_account_with_no_recorded_creator(lab):
    await add_admin(lab, "second", await add_admin(lab, "first", await add_admin(lab, "bob")))
    await add_admin(lab, "unrelated")
    for stored in lab.view.operators.values():
        await lab.write(msgspec.structs.replace(stored.record, created_by=""))
    for token in lab.view.join_tokens.values():
        await lab.tokens.remove(lab.context(), token.record.id)
    assert (await lab.operators.remove(lab.context(), "bob")).body["unknown_origin"] == []
    assert set(list_leftovers(lab)) == {"operator/first", "operator/second"}


async def test_removing_an_admin_lists_operators_that_an_early_release_stored_without_a_creator(
    lab,
):
    await add_admin(lab, "earlier", await add_admin(lab, "bob"))
    for token in lab.view.join_tokens.values():
        await lab.tokens.remove(lab.context(), token.record.id)
    await add_admin(lab, "recent", BOB)
    for name in ("earlier", "recent"):
        await lab.write(msgspec.structs.replace(lab.view.operators[name].record, created_by=""))
    now_s = lab.clock.now_s()
    await lab.write(OperatorRecord(id="unaudited", role=OperatorRole.ADMIN, created_at=now_s))
    removed = await lab.operators.remove(lab.context(), "bob")
    assert removed.body["unknown_origin"] == ["unaudited"]
    expected = {"operator/earlier", "operator/recent"}
    assert {row["id"] for row in removed.body["leftovers"]} == expected
    assert set(list_leftovers(lab)) == expected


async def test_unused_tokens_of_a_removed_admin_are_no_leftovers(lab):
    await add_admin(lab, "carol")
    bob = await add_admin(lab, "bob")
    await lab.tokens.create(lab.context(bob), TokenDraft(role="worker", ttl_s=86400))
    await lab.operators.add_again(lab.context(bob), "carol")
    assert (await lab.operators.remove(lab.context(), "bob")).body["leftovers"] == []
    assert list_leftovers(lab) == {}


@pytest.mark.threat("T-137")
@pytest.mark.parametrize("is_discarded_first", [True, False])
@pytest.mark.parametrize("retains_serials", [False, True], ids=["restore", "recovery"])
async def test_operator_who_is_added_again_after_a_restore_stays_a_leftover(
    lab, retains_serials, is_discarded_first
):
    await add_admin(lab, "dave", await add_admin(lab, "carol", await add_admin(lab, "bob")))
    await suspend_others(lab, retains_serials=retains_serials)
    if not is_discarded_first:
        await add_admin(lab, "carol")
    await WaitingRights(lab.requests).decide(lab.context(), "operator/bob", admits=False)
    if is_discarded_first:
        await add_admin(lab, "carol")
    await add_admin(lab, "dave")
    assert set(list_leftovers(lab)) == {"operator/carol", "operator/dave"}


@pytest.mark.threat("T-137")
async def test_admin_who_adds_an_operator_again_after_a_restore_leaves_them_behind_too(lab):
    await add_admin(lab, "carol", await add_admin(lab, "bob"))
    await suspend_others(lab, retains_serials=False)
    eve = await add_admin(lab, "eve")
    added = await lab.operators.add(lab.context(eve), OperatorDraft(name="carol", role="admin"))
    request = EnrolRequest(token=added.body["token"], csr=make_csr(new_key()))
    await lab.operators.enrol("127.0.0.1", request)
    await lab.operators.remove(lab.context(), "eve")
    assert set(list_leftovers(lab)) == {"operator/carol"}


async def test_nobody_is_told_to_remove_the_last_manager(lab):
    await add_admin(lab, "bob")
    await lab.store.commit(Write(tuple(map(Remove, lab.view.managers.values()))))
    for letter in "ab":
        await lab.write(
            ManagerRecord(
                id=letter * 26,
                name=letter,
                state=ManagerState.ACTIVE,
                api_address="",
                join_address="",
                joined_at=0.0,
                created_by=BOB.name,
            )
        )
    await lab.operators.remove(lab.context(), "bob")
    assert list_leftovers(lab) == {
        "manager/a": ["manager", "rm", "a"],
        "manager/b": ["operator", "accept", "bob", "manager/b"],
    }


async def test_status_counts_the_waiting_members_of_a_team_as_memberships(lab):
    members = {"ann": Level.USE, "ben": Level.USE}
    await lab.write(
        TeamRecord(
            id="blue", created_at=0.0, members={}, grants={}, groups={}, waiting_members=members
        )
    )
    (finding,) = rights_that_wait(lab.view, ADMIN)
    assert "(2 team memberships)" in finding["why"]
