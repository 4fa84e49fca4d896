"""Passwords that a rotation hook has set must still be revoked after the secret's hook changes."""

import pytest

from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from strongroom.cluster.protocol.errors import SecretInUse
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.duties.rotation_steps import (
    HOUR_S,
    assert_only_primary_is_valid,
    assert_owed,
    pin,
    rotate,
    unpin,
)
from tests.unit.control.rotation_lab import RotationLab


async def set_hook(rotating: RotationLab, hook: str) -> None:
    await rotating.scheduled.set_schedule(
        rotating.control.context(), "db", ScheduleDraft(hook=hook)
    )


async def rotate_by_hand(rotating: RotationLab, value: bytes) -> None:
    control = rotating.control
    await control.secrets.rotate(control.context(), "db", SecretBytes(value))
    await rotating.carry_out(moves=3)


def list_pending_revocations(rotating: RotationLab) -> list[tuple[int, str, str]]:
    return [
        (row["version"], row["hook"], row["state"])
        for row in rotating.inspect_rotation()["revocations"]
    ]


@pytest.mark.parametrize("moves", range(7))
async def test_old_passwords_are_revoked_once_a_removed_rotation_hook_is_added_back(
    rotating: RotationLab, moves: int
):
    """While a secret's rotation hook is detached, nothing can revoke the passwords that it set in
    the external system. The cluster must remember them until the hook is attached again, or they
    would stay valid for ever. The cases detach the hook at different steps of a rotation.
    """
    await rotating.start(overlap_s=HOUR_S)
    await rotating.carry_out(moves)
    await set_hook(rotating, "")
    await rotating.carry_out(moves=7)
    await rotate_by_hand(rotating, b"chosen")
    await assert_owed(rotating, 2, "needs_hook")
    assert b"chosen" not in rotating.party.seen
    await set_hook(rotating, "party")
    await rotate(rotating, overlap_s=0.0)
    assert_only_primary_is_valid(rotating)


async def test_password_restored_by_a_rollback_must_still_be_revoked_when_replaced(
    rotating: RotationLab,
) -> None:
    """The secret's rotation hook was removed, so revoking must wait until it is added back."""
    control = rotating.control
    await set_hook(rotating, "")
    await control.secrets.rotate(
        control.context(), "db", SecretBytes(b"second"), VersionTerms(overlap_s=HOUR_S)
    )
    await control.versions.rollback(control.context(), "db", Rollback())
    assert list_pending_revocations(rotating) == []
    await rotate_by_hand(rotating, b"third")
    await assert_owed(rotating, 1, "needs_hook")


async def test_reused_password_must_still_be_revoked_when_replaced(
    rotating: RotationLab,
):
    """The secret's rotation hook was removed, so revoking must wait until it is added back."""
    await pin(rotating)
    await rotate(rotating)
    await set_hook(rotating, "")
    await rotate_by_hand(rotating, b"first")
    await unpin(rotating)
    await rotate_by_hand(rotating, b"fourth")
    await assert_owed(rotating, 1, "needs_hook")


async def test_new_rotation_hook_must_still_revoke_a_password_if_the_old_hook_is_told_not_to(
    rotating: RotationLab,
):
    await set_hook(rotating, "other")
    await rotate(rotating, overlap_s=HOUR_S)
    assert list_pending_revocations(rotating) == [
        (1, "other", "overlap"),
        (1, "party", "needs_hook"),
    ]
    await rotating.scheduled.abandon_revocation(rotating.control.context(), "db", 1)
    assert list_pending_revocations(rotating) == [(1, "other", "overlap")]


@pytest.mark.parametrize("hook", ["party", ""])
async def test_removing_a_secret_reports_that_its_current_password_is_not_revoked(
    rotating: RotationLab, hook: str
) -> None:
    control = rotating.control
    await set_hook(rotating, hook)
    await control.services.remove(control.context(), "web")
    await control.run_rounds(control.duty())
    assert (await control.secrets.remove(control.context(), "db")).body["not_revoked"] == [1]


async def test_secret_cannot_be_removed_while_its_rotation_is_being_rolled_back(
    rotating: RotationLab,
):
    control = rotating.control
    rotating.party.refuses |= {HookAction.PREPARE, HookAction.ROLLBACK}
    await rotate(rotating)
    await rotating.scheduled.give_up(control.context(), "db")
    await control.services.remove(control.context(), "web")
    await control.run_rounds(control.duty())
    with pytest.raises(SecretInUse, match=r"is being rolled back.*--give-up` once more"):
        await control.secrets.remove(control.context(), "db")
    await rotating.scheduled.give_up(control.context(), "db")
    await rotating.scheduled.abandon_revocation(control.context(), "db", 2)
    await control.secrets.remove(control.context(), "db")
