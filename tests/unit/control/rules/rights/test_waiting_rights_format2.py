"""Restoring a backup suspends team memberships and keys until an admin approves or discards them.
The tests cover versions 2 and 3 of the store format.
"""

import dataclasses

import pytest
from msgspec.structs import replace

from strongroom.cluster.backup.creating import RecoveryKeys
from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.control.operations.keys import (
    MOST_RECOVERY_KEYS,
    UnlockKeys,
    unlock_key_entry,
)
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.operations.waiting_rights import WaitingRights
from strongroom.cluster.control.rules.rights import waiting_rights
from strongroom.cluster.control.rules.rights.waiting_rights import choose_unlock_key_name
from strongroom.cluster.control.rules.rights.waiting_rights_format2 import PARKED_KEYS_ID
from strongroom.cluster.features.secret_access.operations import AccessReport
from strongroom.cluster.manager.recovery.suspending import suspend_and_list_rights
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.api.teams import TeamDraft, TeamUpdate
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.keyring import FORMAT_2, FORMAT_3
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.records.cluster import RecoveryKeyRecord
from strongroom.cluster.store.records.members import Level, OperatorRecord, OperatorRole
from tests.harness.components.stores import open_sqlite_store
from tests.unit.control.lab import ADMIN

MEMBER, GROUP = "team/Red/member/bob", "team/Red/group/dev/ops"
KEYS = ["recovery-key/safe", "unlock-key/bob"]
ALL = [MEMBER, GROUP, *KEYS]
SAFE = RecoveryKeyRecord(
    id="safe",
    public_key=b"k" * 32,
    proof_key=SecretBytes(b"\xff" * 32),
    created_at=1.0,
    created_by="ada",
)
only_parked = pytest.mark.parametrize("formats", [(FORMAT_2, FORMAT_2)], ids=str)


@pytest.fixture(params=[(FORMAT_2, FORMAT_2), (FORMAT_2, FORMAT_3), (FORMAT_3, FORMAT_3)], ids=str)
def formats(request):
    """A pair of store format versions. The first applies when a restore suspends access rights,
    such as team memberships and keys. The second applies for the rest of the test.
    """
    return request.param


@pytest.fixture
async def stores(tmp_path, seed, formats):
    async with open_sqlite_store(tmp_path, seed, formats[0]) as stores:
        yield stores


@pytest.fixture
async def lab(lab, formats):
    await lab.write(OperatorRecord(id="bob", role=OperatorRole.MEMBER, created_at=0.0))
    change = TeamDraft(
        name="Red",
        members={"bob": "control"},
        groups={"dev/ops": "use"},
        grants={"team=red": "control"},
    )
    await Teams(lab.requests).create(lab.context(), change)
    await lab.write(SAFE)
    keys = (new_key(lab, "first"), new_key(lab, "bob"))
    await lab.write(replace(lab.store.cluster, unlock_keys=keys))
    lab.before = get_active_rights(lab)
    await suspend_and_list_rights(lab.store, 1.0, keys[0])
    await lab.store.replace_keyring(dataclasses.replace(lab.store.keyring, format=formats[1]))
    assert list_waiting_rights(lab) == ALL
    return lab


def new_key(lab, name):
    return unlock_key_entry(name, UnlockKey.generate(lab.entropy).half, 0.0, "ada")


def list_waiting_rights(lab):
    return [right["id"] for right in waiting_rights.list_all(lab.view)]


def get_active_rights(lab):
    team = lab.view.teams["Red"].record
    recovery = [key.record for key in lab.view.recovery_keys.values() if not key.record.waiting]
    return team.members, team.groups, recovery, lab.store.cluster.unlock_keys[1:]


@pytest.mark.threat("T-136")
@pytest.mark.parametrize("admits", [True, False])
@pytest.mark.parametrize("is_suspended_again", [True, False])
async def test_access_right_restored_from_a_backup_works_only_after_approval(
    lab, admits, is_suspended_again
):
    if is_suspended_again:
        await WaitingRights(lab.requests).decide(lab.context(), GROUP, admits=True)
        await suspend_and_list_rights(lab.store, 2.0, None)
    for number, right in enumerate(ALL):
        assert list_waiting_rights(lab) == ALL[number:]
        assert not any(get_active_rights(lab)[number:])
        await WaitingRights(lab.requests).decide(lab.context(), right, admits=admits)
    assert get_active_rights(lab) == (lab.before if admits else ({}, {}, [], ()))
    assert list_waiting_rights(lab) == []
    assert list(lab.view.names) == []


async def test_removed_member_group_or_key_no_longer_awaits_approval_after_a_restore(lab):
    await lab.operators.remove(lab.context(), "bob")
    await lab.operators.add(lab.context(), OperatorDraft(name="bob", role="member"))
    assert list_waiting_rights(lab) == ALL[1:]
    await Teams(lab.requests).update(lab.context(), "Red", TeamUpdate(groups={"dev/ops": "none"}))
    assert list_waiting_rights(lab) == ALL[2:]
    await RecoveryKeys(lab.requests).remove(lab.context(), "safe")
    assert list_waiting_rights(lab) == ALL[3:]
    await UnlockKeys(lab.requests).add(
        lab.context(), "bob", UnlockKey.generate(lab.entropy).for_cluster()
    )
    await UnlockKeys(lab.requests).remove(lab.context(), "bob")
    assert list_waiting_rights(lab) == []


async def test_recreated_team_does_not_inherit_memberships_that_await_approval(lab):
    await Teams(lab.requests).remove(lab.context(), "Red")
    await Teams(lab.requests).create(lab.context(), TeamDraft(name="Red"))
    assert list_waiting_rights(lab) == KEYS


async def test_secret_access_report_lists_team_members_who_await_approval_after_a_restore(lab):
    await lab.create_secret("db", team="red")
    assert "bob" in {
        way["name"]
        for way in AccessReport(lab.requests).read(ADMIN, "db")["access"]
        if way["waits_for"] == "admission"
    }


async def test_recovery_keys_awaiting_approval_after_a_restore_count_toward_the_key_limit(lab):
    assert choose_unlock_key_name(lab.view, "bob") == "restored-1"
    for number in range(MOST_RECOVERY_KEYS - 1):
        await lab.write(replace(SAFE, id=str(number)))
    key = RecoveryKey.generate(lab.entropy)
    with pytest.raises(Conflict, match="at most"):
        await RecoveryKeys(lab.requests).create(
            lab.context(), RecoveryKeyDraft(public_key=key.public_key, proof_key=b"p" * 32)
        )


@only_parked
async def test_restored_access_right_is_not_offered_for_approval_if_it_has_since_been_changed(lab):
    """A restore suspends team memberships and keys, and lists them for an admin to approve. A
    manager of an older release can change those teams and keys without updating the list. The
    outdated entries must be hidden, or approving one could undo the newer change.
    """
    team, cluster = lab.view.teams["Red"].record, lab.store.cluster
    await lab.write(replace(team, created_at=team.created_at + 1))
    assert list_waiting_rights(lab) == KEYS
    await lab.write(replace(team, members={"bob": Level.VIEW}, groups={"dev/ops": Level.VIEW}))
    assert list_waiting_rights(lab) == KEYS
    await lab.write(team)
    await lab.write(replace(lab.view.operators["bob"].record, removed_at=5.0))
    await lab.write(replace(cluster, unlock_keys=(*cluster.unlock_keys, new_key(lab, "bob"))))
    assert list_waiting_rights(lab) == [GROUP, "recovery-key/safe"]
    for number in range(MOST_RECOVERY_KEYS):
        await lab.write(replace(SAFE, id=str(number)))
    with pytest.raises(Conflict, match="at most"):
        await WaitingRights(lab.requests).decide(lab.context(), "recovery-key/safe", admits=True)


@only_parked
async def test_repr_does_not_reveal_recovery_keys_that_await_approval(lab):
    record = lab.view.names[PARKED_KEYS_ID].record
    assert "proof_key" in record.owner
    assert "proof_key" not in repr(record)
