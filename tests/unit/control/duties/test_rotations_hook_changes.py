"""What a hook issued stays owed to it when the secret loses it. Judged at the third party."""

import pytest

from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.rotations import ScheduleDraft
from strongroom.cluster.protocol.api.secrets import Rollback, VersionTerms
from strongroom.cluster.protocol.errors import SecretInUse
from strongroom.cluster.protocol.secret_bytes import SecretBytes
from tests.unit.control.duties.rotation_steps import (
    HOUR_S,
    assert_owed,
    assert_settled,
    pin,
    rotate,
    unpin,
)
from tests.unit.control.rotation_lab import RotationLab


async def set_hook(rotating: RotationLab, hook: str) -> None:
    await rotating.scheduled.set_schedule(
        rotating.control.context(), "db", ScheduleDraft(hook=hook)
    )


async def store(rotating: RotationLab, value: bytes) -> None:
    control = rotating.control
    await control.secrets.rotate(control.context(), "db", SecretBytes(value))
    await rotating.carry_out(moves=3)


def owed(rotating: RotationLab) -> list[tuple[int, str, str]]:
    return [(one["version"], one["hook"], one["state"]) for one in rotating.shown()["revocations"]]


@pytest.mark.parametrize("moves", range(7))
async def test_hook_that_returns_revokes_all_that_it_issued(
    rotating: RotationLab, moves: int
) -> None:
    """Whatever step a rotation was in when the hook was removed."""
    await rotating.start(overlap_s=HOUR_S)
    await rotating.carry_out(moves)
    await set_hook(rotating, "")
    await rotating.carry_out(moves=7)
    await store(rotating, b"chosen")
    await assert_owed(rotating, 2, "needs_hook")
    assert b"chosen" not in rotating.party.seen
    await set_hook(rotating, "party")
    await rotate(rotating, overlap_s=0.0)
    assert_settled(rotating)


async def test_rollback_without_the_hook_forgets_nothing(rotating: RotationLab) -> None:
    control = rotating.control
    await set_hook(rotating, "")
    await control.secrets.rotate(
        control.context(), "db", SecretBytes(b"second"), VersionTerms(overlap_s=HOUR_S)
    )
    await control.versions.rollback(control.context(), "db", Rollback())
    assert owed(rotating) == []
    await store(rotating, b"third")
    await assert_owed(rotating, 1, "needs_hook")


async def test_value_that_is_stored_again_without_the_hook_stays_owed(
    rotating: RotationLab,
) -> None:
    await pin(rotating)
    await rotate(rotating)
    await set_hook(rotating, "")
    await store(rotating, b"first")
    await unpin(rotating)
    await store(rotating, b"fourth")
    await assert_owed(rotating, 1, "needs_hook")


async def test_abandoning_what_a_former_hook_is_owed_leaves_the_rest(rotating: RotationLab) -> None:
    await set_hook(rotating, "other")
    await rotate(rotating, overlap_s=HOUR_S)
    assert owed(rotating) == [(1, "other", "overlap"), (1, "party", "needs_hook")]
    await rotating.scheduled.abandon_revocation(rotating.control.context(), "db", 1)
    assert owed(rotating) == [(1, "other", "overlap")]


@pytest.mark.parametrize("hook", ["party", ""])
async def test_removal_names_the_primary_version(rotating: RotationLab, hook: str) -> None:
    control = rotating.control
    await set_hook(rotating, hook)
    await control.services.remove(control.context(), "web")
    await control.settle(control.duty())
    assert (await control.secrets.remove(control.context(), "db")).body["not_revoked"] == [1]


async def test_removal_during_a_rollback_says_how_to_end_it(rotating: RotationLab) -> None:
    control = rotating.control
    rotating.party.refuses |= {HookAction.PREPARE, HookAction.ROLLBACK}
    await rotate(rotating)
    await rotating.scheduled.give_up(control.context(), "db")
    await control.services.remove(control.context(), "web")
    await control.settle(control.duty())
    with pytest.raises(SecretInUse, match=r"is being rolled back.*--give-up` once more"):
        await control.secrets.remove(control.context(), "db")
    await rotating.scheduled.give_up(control.context(), "db")
    await rotating.scheduled.abandon_revocation(control.context(), "db", 2)
    await control.secrets.remove(control.context(), "db")
