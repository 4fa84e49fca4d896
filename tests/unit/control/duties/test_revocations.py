"""A password's pending revocation stays stored and reported until the external system, such as a
database, has revoked the password.
"""

import msgspec
import pytest

from strongroom.cluster.control.rules.rotations import revocations
from strongroom.cluster.control.rules.rotations.rotation import LONGEST_BACK_OFF_S
from strongroom.cluster.hook.contract import HookAction, HookResult
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback
from strongroom.cluster.protocol.errors import Conflict, NotFound, PermissionDenied
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from strongroom.cluster.store.audit_chain import read_chain
from strongroom.cluster.store.audit_index import MAX_RUN, AuditIndex
from strongroom.cluster.store.records.secrets import RotationStep
from tests.unit.control.duties.rotation_steps import (
    HOUR_S,
    assert_only_primary_is_valid,
    assert_owed,
    pin,
    rotate,
    rotate_with_overlap,
    unpin,
)
from tests.unit.control.lab import DEPLOYER
from tests.unit.control.rotation_lab import RotationLab

PREPARE, RETIRE, ROLLBACK = HookAction.PREPARE, HookAction.RETIRE, HookAction.ROLLBACK


@pytest.fixture(autouse=True)
async def keep_nothing(rotating: RotationLab) -> None:
    """Configure the secret `db` to keep no old versions for rollbacks. An old password then stays
    in the store only until it has been revoked in the external system.
    """
    await rotating.control.write(msgspec.structs.replace(rotating.secret, keep=0))


async def test_old_password_stays_in_the_store_until_revoked(rotating: RotationLab):
    await rotate_with_overlap(rotating)
    assert rotating.findings() == []
    rotating.control.clock.advance(HOUR_S)
    await rotating.apply()
    await rotating.carry_out(moves=2)
    assert_only_primary_is_valid(rotating)
    assert rotating.value(1) is None


@pytest.mark.threat("T-110")
async def test_old_password_is_revoked_once_no_service_is_pinned_to_that_version(
    rotating: RotationLab,
):
    await pin(rotating)
    await rotate(rotating)
    await rotate(rotating, overlap_s=0.0)
    await assert_owed(rotating, 1, "pinned")
    assert {call.active for call in rotating.party.calls if call.version == 3} == {(1,)}
    await unpin(rotating)
    assert_only_primary_is_valid(rotating)


async def test_rotation_error_clears_once_no_service_is_pinned_to_the_old_secret_version(
    rotating: RotationLab,
):
    await pin(rotating)
    await rotate(rotating)
    await unpin(rotating)
    assert rotating.rotation.step == RotationStep.DONE
    assert rotating.rotation.error == ""


async def test_old_password_is_still_revoked_if_the_operator_gives_up_on_a_delivered_rotation(
    rotating: RotationLab,
):
    await rotate_with_overlap(rotating)
    await rotating.scheduled.give_up(rotating.control.context(), "db")
    await rotating.carry_out(moves=2)
    await assert_owed(rotating, 1, "overlap")
    rotating.control.clock.advance(HOUR_S)
    await rotating.carry_out(moves=2)
    assert_only_primary_is_valid(rotating)


async def test_failing_revocation_hook_is_retried_until_it_succeeds(rotating: RotationLab) -> None:
    rotating.party.refuses.add(RETIRE)
    await rotate(rotating)
    await assert_owed(rotating, 1, "failing")
    await rotate(rotating)
    await rotating.scheduled.give_up(rotating.control.context(), "db")
    for version in (1, 2):
        await assert_owed(rotating, version, "failing")
    rotating.party.refuses.clear()
    await rotating.carry_out(moves=3, step_s=LONGEST_BACK_OFF_S)
    assert_only_primary_is_valid(rotating)
    keys = {(call.operation, call.previous) for call in rotating.party.calls}
    assert len(keys) == len(dict(keys)) == 2, "one operation id for each version"


@pytest.mark.parametrize("fails", [PREPARE, HookAction.CONFIRM])
async def test_password_from_a_failed_rotation_is_revoked_later_if_the_rollback_hook_fails(
    rotating: RotationLab, fails: HookAction
) -> None:
    rotating.party.lost.add(fails)
    rotating.party.refuses.add(ROLLBACK)
    await rotating.start()
    await rotating.carry_out(moves=18, step_s=40)
    assert rotating.rotation.step is RotationStep.FAILED
    await assert_owed(rotating, 2, "failing")
    rotating.party.refuses.clear()
    await rotating.carry_out(moves=3, step_s=LONGEST_BACK_OFF_S)
    assert rotating.party.accepted == {b"first"}
    assert rotating.findings() == []
    assert rotating.value(2) is None


@pytest.mark.parametrize("by", ["value", "rollback"])
async def test_manually_replaced_password_is_revoked_by_the_next_rotation(
    rotating: RotationLab, by: str
) -> None:
    """Setting a secret's value by hand bypasses its rotation hook, so the external system may not
    accept the new password. Revoking the old password at once could leave none that works, so that
    waits for the next rotation through the hook.
    """
    control = rotating.control
    await rotate_with_overlap(rotating)
    if by == "value":
        await control.secrets.rotate(
            control.context(), "db", SecretBytes(b"by hand"), already_set=True
        )
    else:
        await control.versions.rollback(control.context(), "db", Rollback())
    await rotating.carry_out(moves=4, step_s=HOUR_S)
    await assert_owed(rotating, 2, "needs_rotation")
    assert rotating.secret.primary.number not in {call.version for call in rotating.party.calls}
    await rotate(rotating, overlap_s=0.0)
    assert_only_primary_is_valid(rotating)


async def test_old_password_is_not_revoked_while_it_is_in_use_again(
    rotating: RotationLab,
):
    control = rotating.control
    await rotate_with_overlap(rotating)
    await control.secrets.rotate(control.context(), "db", SecretBytes(b"first"), already_set=True)
    await rotating.carry_out(moves=4, step_s=HOUR_S)
    assert b"first" in rotating.party.accepted
    await rotate(rotating, overlap_s=0.0)
    assert_only_primary_is_valid(rotating)


@pytest.mark.parametrize("number", [None, 1])
async def test_rollback_to_a_revoked_version_is_refused(rotating: RotationLab, number):
    control = rotating.control
    await control.write(msgspec.structs.replace(rotating.secret, keep=1))
    await rotate(rotating)
    with pytest.raises(Conflict, match="rotate db --generate"):
        await control.versions.rollback(control.context(), "db", Rollback(version=number))
    assert_only_primary_is_valid(rotating)


async def test_old_password_is_still_revoked_after_the_rotation_hook_is_removed(
    rotating: RotationLab,
):
    await pin(rotating)
    await rotate(rotating)
    context = rotating.control.context()
    response = await rotating.scheduled.remove_schedule(context, "db", hook=True)
    assert response.body["revocations_owed"] == [1]
    assert response.body["former_hooks"] == ["party"]
    await assert_owed(rotating, 1, "pinned")
    await unpin(rotating)
    assert_only_primary_is_valid(rotating)


async def test_removed_rotation_hook_does_not_receive_new_passwords(
    rotating: RotationLab,
):
    control = rotating.control
    await pin(rotating)
    await rotate(rotating)
    await rotating.scheduled.set_schedule(control.context(), "db", ScheduleDraft(hook=""))
    await control.secrets.rotate(control.context(), "db", SecretBytes(b"chosen"))
    await unpin(rotating)
    await assert_owed(rotating, 2, "needs_hook")
    assert b"first" not in rotating.party.accepted
    assert b"chosen" not in rotating.party.seen


async def test_only_an_admin_can_give_up_on_revoking_an_old_password(rotating: RotationLab):
    control, scheduled = rotating.control, rotating.scheduled
    await control.write(msgspec.structs.replace(rotating.secret, labels={"team": "red"}))
    rotating.party.refuses.add(RETIRE)
    await rotate(rotating)
    with pytest.raises(Conflict, match="--give-up"):
        await scheduled.abandon_revocation(control.context(), "db", 1)
    await scheduled.give_up(control.context(DEPLOYER), "db")
    await control.services.remove(control.context(), "web")
    await control.run_rounds(control.duty())
    with pytest.raises(Conflict, match="--abandon-revocation 1"):
        await control.secrets.remove(control.context(), "db")
    with pytest.raises(PermissionDenied):
        await scheduled.abandon_revocation(control.context(DEPLOYER), "db", 1)
    with pytest.raises(NotFound):
        await scheduled.abandon_revocation(control.context(), "db", 2)
    await scheduled.abandon_revocation(control.context(), "db", 1)
    assert rotating.findings() == []
    details = [
        entry.detail
        for stream in control.view.audit_streams
        async for link in read_chain(control.store.engine, control.store.keyring, stream)
        for entry in link.entries
    ]
    assert "the revocation of version 1 is abandoned" in details
    await control.secrets.remove(control.context(), "db")
    assert len(control.view.secret_values) == 0


@pytest.mark.parametrize("is_rotated", [False, True])
async def test_secret_rotated_by_a_hook_cannot_be_removed_while_an_old_password_is_unrevoked(
    rotating: RotationLab, is_rotated: bool
) -> None:
    control = rotating.control
    await control.secrets.rotate(control.context(), "db", SecretBytes(b"by hand"), already_set=True)
    if is_rotated:
        rotating.party.refuses.add(RETIRE)
        await rotate(rotating)
        await rotating.scheduled.give_up(control.context(), "db")
        await rotating.scheduled.abandon_revocation(control.context(), "db", 2)
    await control.services.remove(control.context(), "web")
    await control.run_rounds(control.duty())
    if is_rotated:
        with pytest.raises(Conflict, match="--abandon-revocation 1"):
            await control.secrets.remove(control.context(), "db")
    else:
        response = await control.secrets.remove(control.context(), "db")
        assert response.body["not_revoked"] == [1, 2]
        assert len(control.view.secret_values) == 0


async def test_routine_rotation_is_refused_if_too_many_old_passwords_could_not_be_revoked(
    rotating: RotationLab,
):
    rotating.party.refuses.add(RETIRE)
    await rotate(rotating)
    await rotating.scheduled.give_up(rotating.control.context(), "db")
    many = rotating.secret.revocations * revocations.MAX_FAILING
    await rotating.control.write(msgspec.structs.replace(rotating.secret, revocations=many))
    with pytest.raises(Conflict, match="too many revocations"):
        await rotating.start()
    await rotating.start(overlap_s=0.0)


async def test_warning_about_an_unrevoked_password_is_hidden_from_other_teams(
    rotating: RotationLab,
):
    await pin(rotating)
    await rotate(rotating)
    assert rotating.findings(DEPLOYER) == []


async def test_credential_that_the_external_system_rejects_is_never_delivered(
    rotating: RotationLab,
):
    rotating.party.locks_out = True
    await rotate(rotating)
    assert rotating.party.actions() == [PREPARE, ROLLBACK]
    assert rotating.rotation.step == RotationStep.FAILED
    assert rotating.value() == b"first"


@pytest.mark.parametrize(
    ("kind", "result", "checked", "reason"),
    [
        ("redis", HookResult(), True, ""),
        ("redis", HookResult(checked=False, not_checked_reason="no TLS"), False, "no TLS"),
        ("program", HookResult(), False, "a custom hook reports only its success"),
    ],
)
async def test_rotation_status_says_whether_a_test_login_was_made(
    rotating: RotationLab, kind: str, result: HookResult, checked: bool, reason: str
) -> None:
    rotating.party.kind, rotating.party.result = kind, result
    await rotate(rotating)
    shown = rotating.inspect_rotation()
    assert shown["rotation"]["login"] == {"checked": checked, "reason": reason}
    assert [(row["checked"], row["reason"]) for row in shown["revoked"]] == [(checked, reason)]


async def test_status_warns_while_an_account_has_passwords_that_strongroom_does_not_manage(
    rotating: RotationLab,
):
    rotating.party.result = HookResult(other_passwords=("one more password",), open_sessions=2)
    await rotate(rotating)
    assert rotating.inspect_rotation()["revoked"][0]["open_sessions"] == 2
    assert "one more password" in rotating.findings()[0]
    rotating.party.result = HookResult()
    await rotate(rotating)
    assert_only_primary_is_valid(rotating)


async def test_list_of_passwords_not_managed_by_strongroom_is_marked_outdated_after_a_rotation(
    rotating: RotationLab,
) -> None:
    """A rotation hook reports an account's unexpected passwords by position, such as "number 1 of
    2". A later rotation can shift the positions. Without a warning, an operator who removes a
    password by its reported number could remove the one in use.
    """
    rotating.party.result = HookResult(other_passwords=("number 1 of 2",))
    await rotate(rotating)
    assert rotating.inspect_rotation()["other_passwords"] == ["number 1 of 2"]
    rotating.control.clock.advance(HOUR_S)
    await rotating.control.write(msgspec.structs.replace(rotating.secret, overlap_s=HOUR_S))
    await rotate(rotating)
    (shown,) = rotating.inspect_rotation()["other_passwords"]
    assert "before version 3 was added, so remove nothing by its number" in shown
    assert shown in rotating.findings()[0]


async def list_revocation_details(rotating: RotationLab) -> list[str]:
    index = AuditIndex(rotating.control.store)
    await index.refresh()
    records = await index.read(index.oldest_first(0, MAX_RUN))
    details = (entry.detail for placed in records for entry in placed.record.entries)
    return [detail.partition(": ")[2] for detail in details if "revoke" in detail]


async def test_audit_entries_about_a_revocation_name_the_revoked_version(rotating: RotationLab):
    await rotate(rotating)
    assert await list_revocation_details(rotating) == [
        "hook party is told to revoke version 1",
        "done; version 1 is revoked",
    ]


async def test_audit_entry_of_a_failed_revocation_names_the_version(rotating: RotationLab):
    rotating.party.refuses.add(RETIRE)
    await rotate(rotating)
    assert "retire; version 1 is not revoked" in await list_revocation_details(rotating)
