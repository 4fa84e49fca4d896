"""Tests rotation schedules, and operators' requests to start or cancel a rotation."""

import asyncio
import re

import msgspec
import pytest

from strongroom.cluster.control.duties.rotations import MAX_OPEN, OVERDUE_S
from strongroom.cluster.control.rules.responses import failing_rotations
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.rotations import RotationDraft, ScheduleDraft
from strongroom.cluster.protocol.api.secrets import VersionTerms
from strongroom.cluster.protocol.errors import (
    Conflict,
    InvalidRequest,
    NotFound,
    PermissionDenied,
    SecretInUse,
)
from strongroom.cluster.store.records.secrets import RotationStep
from tests.unit.control.lab import DEPLOYER, ControlLab
from tests.unit.control.rotation_lab import EVERY_S, RotationLab

PREPARE, CONFIRM, RETIRE, ROLLBACK = (
    HookAction.PREPARE,
    HookAction.CONFIRM,
    HookAction.RETIRE,
    HookAction.ROLLBACK,
)


# --- the schedule -----------------------------------------------------------------------------


async def test_rotation_schedule_rotates_once_per_interval(rotating: RotationLab) -> None:
    await rotating.carry_out(moves=2)
    assert len(rotating.control.view.rotations) == 0
    rotating.control.clock.advance(EVERY_S)
    await rotating.carry_out(moves=40, step_s=5)
    assert rotating.secret.primary.number == 2
    assert rotating.rotation.started_by == "schedule"


async def test_scheduled_rotations_missed_in_an_outage_are_made_up_by_a_single_rotation(
    rotating: RotationLab,
):
    rotating.control.clock.advance(10 * EVERY_S + OVERDUE_S)
    await rotating.carry_out(moves=40, step_s=5)
    assert rotating.secret.primary.number == 2
    schedule = rotating.secret.schedule
    assert schedule is not None
    assert schedule.next_at is not None
    left_s = schedule.next_at - rotating.control.clock.now_s()
    assert 0.9 * EVERY_S < left_s <= EVERY_S


async def test_rotation_schedule_rotates_again_after_a_failed_rotation(rotating: RotationLab):
    rotating.party.refuses.add(PREPARE)
    rotating.control.clock.advance(EVERY_S)
    await rotating.carry_out(moves=40, step_s=10)
    assert rotating.rotation.step is RotationStep.FAILED
    rotating.party.refuses.clear()
    rotating.control.clock.advance(EVERY_S)
    # What is overdue begins within SPREAD_S, at a moment that the seed decides.
    await rotating.carry_out(moves=40, step_s=5)
    # Numbers are never used again: 2 was the one that failed.
    assert rotating.rotation.step == RotationStep.DONE
    assert rotating.secret.primary.number == 3
    assert len(rotating.control.view.rotations) == 1


async def test_generated_values_match_the_format_given_in_the_rotation_schedule_or_request(
    rotating: RotationLab,
):
    """A format such as `key-{h:32}` puts fixed text around a random part. The rotation hook must
    receive the whole generated value, including the fixed text.
    """
    control = rotating.control
    draft = ScheduleDraft(generator='{"password": "{b:32}"}')
    await rotating.scheduled.set_schedule(control.context(), "db", draft)
    for other in ({}, {"generator": "key-{h:32}"}):
        await rotating.start(**other)
        await rotating.carry_out(moves=40, step_s=5)
    assert rotating.secret.primary.number == 3
    found = sorted(rotating.party.seen - {b"first"})
    assert re.fullmatch(rb"key-[0-9a-f]{32}", found[0])
    assert re.fullmatch(rb'\{"password": "[\w-]{32}"\}', found[1])


async def test_database_rotation_hook_cannot_be_combined_with_a_custom_value_format(
    rotating: RotationLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A custom format such as `pw-{b:32}` puts fixed text around a random password. A database hook
    cannot tell the two apart, and would wrongly set the whole text as the password.
    """
    monkeypatch.setattr(rotating.party, "kind", "postgresql")
    with pytest.raises(InvalidRequest, match="'party' makes the whole value a password"):
        await rotating.start(generator="pw-{b:32}")
    draft = ScheduleDraft(generator="pw-{b:32}")
    with pytest.raises(InvalidRequest, match="'party' makes the whole value a password"):
        await rotating.scheduled.set_schedule(rotating.control.context(), "db", draft)


async def test_rotation_without_a_hook_completes_without_calling_an_external_system(
    lab: ControlLab,
):
    rotating = RotationLab(lab)
    await rotating.initialise(hook="")
    await rotating.start()
    await rotating.carry_out()
    assert rotating.party.calls == []
    assert rotating.rotation.step == RotationStep.DONE
    assert rotating.secret.primary.number == 2
    value = rotating.value()
    assert value is not None
    assert len(value) == 32


# --- asking -----------------------------------------------------------------------------------


async def test_requesting_a_rotation_twice_in_a_row_starts_only_one_rotation(rotating: RotationLab):
    first, second = await rotating.start(), await rotating.start()
    assert first == second
    assert len(rotating.control.view.rotations) == 1


async def test_two_managers_do_not_start_the_same_rotation_twice(
    rotating: RotationLab, second: ControlLab
):
    other = RotationLab(second)
    await asyncio.gather(rotating.start(), other.start())
    assert len(rotating.control.view.rotations) == 1


async def test_rotation_request_is_queued_if_an_earlier_rotation_is_already_being_delivered(
    rotating: RotationLab,
) -> None:
    await rotating.start()
    duty = rotating.duty()
    for _ in range(4):
        await duty.round()
    response = await rotating.scheduled.start(rotating.control.context(), "db")
    assert response.body["queued"] is True
    await rotating.carry_out(moves=30)
    assert rotating.secret.primary.number == 3


async def test_only_an_operators_request_generates_from_the_remembered_kind(rotating: RotationLab):
    await rotating.control.create_secret("other")
    draft = RotationDraft(generator="hex")
    await rotating.scheduled.start(rotating.control.context(), "other", draft)
    await rotating.carry_out()
    with pytest.raises(InvalidRequest):  # as after an eviction or a restore
        await rotating.scheduled.start(rotating.control.context(), "other")
    await rotating.scheduled.start(rotating.control.context(), "other", RotationDraft())


async def test_rotation_request_must_specify_a_value_generator_if_the_secret_has_no_schedule(
    rotating: RotationLab,
):
    await rotating.control.create_secret("other")
    context = rotating.control.context()
    with pytest.raises(
        InvalidRequest, match="`strongroom secret rotate other --generate password`"
    ):
        await rotating.scheduled.start(context, "other")
    draft = RotationDraft(generator="hex")
    await rotating.scheduled.start(rotating.control.context(), "other", draft)
    await rotating.carry_out()
    stored = rotating.control.view.secret_by_name("other")
    assert stored is not None
    assert stored.record.primary.size == 64


@pytest.mark.parametrize("moves", range(5))
async def test_cancelled_rotation_leaves_the_secret_value_unchanged(
    rotating: RotationLab, moves: int
):
    await rotating.start()
    duty = rotating.duty()
    for _ in range(moves):
        await duty.round()
    await rotating.scheduled.give_up(rotating.control.context(), "db")
    await rotating.carry_out(moves=20, step_s=1)
    assert rotating.rotation.step is RotationStep.FAILED
    assert rotating.secret.primary.number == 1
    assert rotating.value() == b"first"
    assert rotating.party.accepted == {b"first"}
    assert failing_rotations(rotating.control.view) == 0, "nothing is left to fix"
    with pytest.raises(NotFound):
        await rotating.scheduled.give_up(rotating.control.context(), "db")


@pytest.mark.parametrize(
    "draft",
    [
        ScheduleDraft(every_s=59),
        ScheduleDraft(every_s=-1),
        ScheduleDraft(every_s=float("nan")),
        ScheduleDraft(every_s=367 * 86_400),
        ScheduleDraft(generator="dice"),
        ScheduleDraft(length=1),
        ScheduleDraft(hook="unknown"),
    ],
)
async def test_invalid_rotation_schedule_is_refused_and_changes_nothing(
    rotating: RotationLab, draft: ScheduleDraft
) -> None:
    rotating.party.unknown.add("unknown")
    before = rotating.secret
    with pytest.raises(InvalidRequest):
        await rotating.scheduled.set_schedule(rotating.control.context(), "db", draft)
    assert rotating.secret == before


async def test_overlap_period_longer_than_the_interval_is_refused(rotating: RotationLab) -> None:
    await rotating.control.write(msgspec.structs.replace(rotating.secret, overlap_s=EVERY_S))
    with pytest.raises(InvalidRequest, match="overlap"):
        await rotating.scheduled.set_schedule(
            rotating.control.context(), "db", ScheduleDraft(every_s=3600)
        )


async def test_secret_update_refuses_an_overlap_period_as_long_as_the_rotation_interval(
    rotating: RotationLab,
) -> None:
    """The overlap period is how long a replaced version stays valid. If it did not end before the
    next rotation, valid versions would accumulate until scheduled rotations fail.
    """
    every_s = rotating.secret.schedule.every_s if rotating.secret.schedule else 0.0
    assert every_s
    context, versions = rotating.control.context(), rotating.control.versions
    with pytest.raises(Conflict, match="overlap must be shorter"):
        await versions.update(context, "db", VersionTerms(overlap_s=every_s))
    await versions.update(context, "db", VersionTerms(overlap_s=every_s - 1))


async def test_deployer_cannot_set_a_rotation_hook(rotating: RotationLab) -> None:
    """A rotation hook runs with the manager's privileges, which an operator in the deployer role
    must not gain. Known and unknown hook names are both denied, so the deployer cannot find out
    which hooks exist.
    """
    rotating.party.unknown.add("unknown")
    control = rotating.control
    await control.create_secret("red", b"v", team="red")
    await rotating.scheduled.set_schedule(
        control.context(DEPLOYER), "red", ScheduleDraft(every_s=3600, generator="hex")
    )
    for hook in ("party", "unknown"):
        with pytest.raises(PermissionDenied):
            await rotating.scheduled.set_schedule(
                control.context(DEPLOYER), "red", ScheduleDraft(hook=hook)
            )


async def test_secret_is_not_removed_while_it_rotates(rotating: RotationLab) -> None:
    control = rotating.control
    await control.services.remove(control.context(), "web")
    rotating.party.refuses.add(PREPARE)
    await rotating.start()
    await rotating.duty().round()
    with pytest.raises(SecretInUse, match="give-up"):
        await control.secrets.remove(control.context(), "db")
    await rotating.scheduled.give_up(control.context(), "db")
    await rotating.duty().round()
    await control.run_rounds(control.duty())
    await control.secrets.remove(control.context(), "db")
    assert len(control.view.rotations) == 0
    assert len(control.view.secret_values) == 0


async def test_overdue_rotations_after_an_outage_run_with_limited_concurrency(lab: ControlLab):
    rotating = RotationLab(lab)
    for number in range(MAX_OPEN + 4):
        await lab.create_secret(f"s{number}")
        draft = ScheduleDraft(every_s=3600, generator="hex")
        await rotating.scheduled.set_schedule(lab.context(), f"s{number}", draft)
    lab.clock.advance(EVERY_S)
    duty = rotating.duty()
    most = 0
    for _ in range(40):
        await duty.round()
        unfinished = [s for s in lab.view.rotations.values() if not s.record.finished_at]
        most = max(most, len(unfinished))
        lab.clock.advance(2)
    assert 0 < most <= MAX_OPEN
    assert {s.record.primary.number for s in lab.view.secrets.values()} == {2}
