"""Restoring a backup suspends team memberships and keys until an admin approves or discards them.

Rights that store format 2 parked behave the same once they are converted.
"""

import pytest
from msgspec.structs import replace

from strongroom.cluster.backup.creating import RecoveryKeys
from strongroom.cluster.backup.keys import RecoveryKey
from strongroom.cluster.control.operations.keys import UnlockKeys, unlock_key_entry
from strongroom.cluster.control.operations.teams import Teams
from strongroom.cluster.control.operations.waiting_rights import WaitingRights
from strongroom.cluster.control.rules.conversions.parked_rights import PARKED_KEYS_ID
from strongroom.cluster.control.rules.rights import waiting_rights
from strongroom.cluster.control.rules.rights.waiting_rights import choose_unlock_key_name
from strongroom.cluster.features.secret_access.operations import AccessReport
from strongroom.cluster.manager.recovery.suspending import suspend_and_list_rights
from strongroom.cluster.manager.storage.upgrading import upgrade_store
from strongroom.cluster.protocol.api.operators import OperatorDraft
from strongroom.cluster.protocol.api.recovery_keys import RecoveryKeyDraft
from strongroom.cluster.protocol.api.teams import TeamDraft, TeamUpdate
from strongroom.cluster.protocol.errors import Conflict
from strongroom.cluster.protocol.key_checks import MOST_RECOVERY_KEYS
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.seal.unlock import UnlockKey
from strongroom.cluster.store.records.cluster import RecoveryKeyRecord
from strongroom.cluster.store.records.members import Level, OperatorRecord, OperatorRole
from tests.harness.components.old_records import park_rights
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


@pytest.fixture
async def suspended(lab):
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
    assert list_waiting_rights(lab) == ALL
    return lab


@pytest.fixture(params=["suspended", "parked and converted"])
async def restored(suspended, request):
    if request.param != "suspended":
        await park_rights(suspended.store)
        assert list_waiting_rights(suspended) == []
        await convert(suspended)
    return suspended


async def convert(lab):
    await upgrade_store(lab.store, "m1", lab.clock.now_s())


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
    restored, admits, is_suspended_again
):
    if is_suspended_again:
        await WaitingRights(restored.requests).decide(restored.context(), GROUP, admits=True)
        await suspend_and_list_rights(restored.store, 2.0, None)
    for number, right in enumerate(ALL):
        assert list_waiting_rights(restored) == ALL[number:]
        assert not any(get_active_rights(restored)[number:])
        await WaitingRights(restored.requests).decide(restored.context(), right, admits=admits)
    assert get_active_rights(restored) == (restored.before if admits else ({}, {}, [], ()))
    assert list_waiting_rights(restored) == []
    assert list(restored.view.names) == []


async def test_removed_member_group_or_key_no_longer_awaits_approval_after_a_restore(restored):
    await restored.operators.remove(restored.context(), "bob")
    await restored.operators.add(restored.context(), OperatorDraft(name="bob", role="member"))
    assert list_waiting_rights(restored) == ALL[1:]
    await Teams(restored.requests).update(
        restored.context(), "Red", TeamUpdate(groups={"dev/ops": "none"})
    )
    assert list_waiting_rights(restored) == ALL[2:]
    await RecoveryKeys(restored.requests).remove(restored.context(), "safe")
    assert list_waiting_rights(restored) == ALL[3:]
    await UnlockKeys(restored.requests).add(
        restored.context(), "bob", UnlockKey.generate(restored.entropy).for_cluster()
    )
    await UnlockKeys(restored.requests).remove(restored.context(), "bob")
    assert list_waiting_rights(restored) == []


async def test_recreated_team_does_not_inherit_memberships_that_await_approval(restored):
    await Teams(restored.requests).remove(restored.context(), "Red")
    await Teams(restored.requests).create(restored.context(), TeamDraft(name="Red"))
    assert list_waiting_rights(restored) == KEYS


async def test_secret_access_report_lists_team_members_who_await_approval_after_a_restore(restored):
    await restored.create_secret("db", team="red")
    assert "bob" in {
        way["name"]
        for way in AccessReport(restored.requests).read(ADMIN, "db")["access"]
        if way["waits_for"] == "admission"
    }


async def test_recovery_keys_awaiting_approval_after_a_restore_count_toward_the_key_limit(restored):
    assert choose_unlock_key_name(restored.view, "bob") == "restored-1"
    for number in range(MOST_RECOVERY_KEYS - 1):
        await restored.write(replace(SAFE, id=str(number)))
    key = RecoveryKey.generate(restored.entropy)
    with pytest.raises(Conflict, match="at most"):
        await RecoveryKeys(restored.requests).create(
            restored.context(), RecoveryKeyDraft(public_key=key.public_key, proof_key=b"p" * 32)
        )


@pytest.mark.parametrize(
    ("change", "left"),
    [
        ("another team of that name", KEYS),
        ("member and group added again", KEYS),
        ("operator removed and key added again", [GROUP, "recovery-key/safe"]),
    ],
)
async def test_parked_right_is_dropped_if_its_team_operator_or_key_has_changed_since(
    suspended, change, left
):
    """Approving the outdated right could undo the newer change."""
    lab = suspended
    await park_rights(lab.store)
    team, cluster = lab.view.teams["Red"].record, lab.store.cluster
    if change == "another team of that name":
        await lab.write(replace(team, created_at=team.created_at + 1))
    elif change == "member and group added again":
        await lab.write(replace(team, members={"bob": Level.VIEW}, groups={"dev/ops": Level.VIEW}))
    else:
        await lab.write(replace(lab.view.operators["bob"].record, removed_at=5.0))
        await lab.write(replace(cluster, unlock_keys=(*cluster.unlock_keys, new_key(lab, "bob"))))
    await convert(lab)
    assert list_waiting_rights(lab) == left
    assert list(lab.view.names) == []


async def test_waiting_recovery_key_is_not_admitted_beyond_the_key_limit(restored):
    for number in range(MOST_RECOVERY_KEYS):
        await restored.write(replace(SAFE, id=str(number)))
    with pytest.raises(Conflict, match="at most"):
        await WaitingRights(restored.requests).decide(
            restored.context(), "recovery-key/safe", admits=True
        )


async def test_parked_keys_that_cannot_be_decoded_do_not_stop_the_other_conversions(suspended):
    await park_rights(suspended.store)
    await suspended.write(replace(suspended.view.names[PARKED_KEYS_ID].record, owner="{"))
    await convert(suspended)
    assert list_waiting_rights(suspended) == [MEMBER, GROUP]


async def test_repr_does_not_reveal_parked_recovery_keys(suspended):
    await park_rights(suspended.store)
    record = suspended.view.names[PARKED_KEYS_ID].record
    assert "proof_key" in record.owner
    assert "proof_key" not in repr(record)
