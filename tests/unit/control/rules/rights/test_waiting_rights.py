"""After a quorum recovery, operators are suspended until they are admitted again."""

import pytest

from strongroom.cluster.control.callers import LOCAL_ROOT
from strongroom.cluster.control.operations.waiting_rights import WaitingRights
from strongroom.cluster.control.policy import Role
from strongroom.cluster.control.rules.rights import waiting_rights
from strongroom.cluster.control.rules.rights.waiting_rights import suspend_members
from strongroom.cluster.manager.recovery.restoring import removals
from strongroom.cluster.manager.recovery.suspending import commit_in_batches
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.errors import AlreadyExists, Conflict, Unauthenticated
from strongroom.cluster.protocol.identity import Kind
from strongroom.cluster.store.records.members import OperatorRecord, OperatorRole
from tests.harness.components.stores import open_sqlite_store


@pytest.fixture(params=[1, 2, 3])
async def stores(tmp_path, seed, request):
    async with open_sqlite_store(tmp_path, seed, request.param) as stores:
        yield stores


@pytest.fixture
async def lab(lab):
    await add_admin(lab, "dave")
    dave = OperatorRecord(id="dave", role=OperatorRole.ADMIN, created_at=0.0, serials=("aa",))
    await lab.write(dave)
    await suspend(lab)
    return lab


async def add_admin(lab, name):
    await lab.operators.add(lab.context(LOCAL_ROOT), OperatorDraft(name=name, role="admin"))


async def suspend(lab):
    await commit_in_batches(lab.store, suspend_members(lab.view, retains_serials=True))


async def decide(lab, *, admits):
    context = lab.context(LOCAL_ROOT)
    await WaitingRights(lab.requests).decide(context, "operator/dave", admits=admits)


def authenticate(lab, serial="aa"):
    return lab.principal(Kind.OPERATOR, "dave", serial)


@pytest.mark.threat("T-136")
async def test_operator_must_be_approved_again_after_each_quorum_recovery(lab):
    for _ in range(2):
        await suspend(lab)
        with pytest.raises(Unauthenticated, match="you wait for admission"):
            authenticate(lab)
        with pytest.raises(Unauthenticated, match="not accepted"):
            authenticate(lab, "bb")
        await decide(lab, admits=True)
        assert authenticate(lab).role is Role.ADMIN
        with pytest.raises(AlreadyExists):
            await add_admin(lab, "dave")


@pytest.mark.parametrize("is_discarded", [True, False])
async def test_certificate_disabled_by_a_restore_stays_invalid_if_the_operator_name_is_reused(
    lab, is_discarded
):
    if is_discarded:
        await decide(lab, admits=False)
    await add_admin(lab, "dave")
    with pytest.raises(Unauthenticated, match="not accepted"):
        authenticate(lab)


async def test_operator_who_awaited_approval_at_backup_time_must_be_added_again_after_a_restore(
    lab,
):
    await commit_in_batches(lab.store, removals(lab.view))
    with pytest.raises(Conflict, match="operator add"):
        await decide(lab, admits=True)


async def test_unenrolled_operator_needs_a_new_token_after_a_quorum_recovery(lab):
    await add_admin(lab, "erin")
    await suspend(lab)
    commands = {right["id"]: right["command"] for right in waiting_rights.list_all(lab.view)}
    assert commands["operator/erin"][:3] == ["operator", "add", "erin"]
    await add_admin(lab, "erin")
