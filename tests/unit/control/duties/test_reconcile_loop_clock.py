"""Timeouts and delays keep their length when a wall clock that was ahead is set back."""

from datetime import timedelta

import msgspec
import pytest

from strongroom.cluster.control.duties.reconcile_loop import RecordClocks
from strongroom.cluster.control.rules.rotations.rotation import attempted_at_s, with_attempt
from strongroom.cluster.hook.contract import HookAction
from strongroom.cluster.protocol.api.service_specs import UpdateDraft
from strongroom.cluster.store.records.deliveries import RolloutState, TargetState
from strongroom.cluster.store.records.secrets import RotationStep
from tests.harness.fakes.clock import ManualClock
from tests.unit.control.rollout_lab import CANARY, Fleet
from tests.unit.control.rotation_lab import RotationLab

AHEAD = timedelta(hours=2)
MONITOR_S, DELAY_S, TIMEOUT_S = 10.0, 30.0, 60.0
POLICY = UpdateDraft(monitor_s=MONITOR_S, delay_s=DELAY_S, patience_s=TIMEOUT_S).over(CANARY)


def set_clock_back(clock: ManualClock, by: timedelta = AHEAD) -> None:
    clock.jump(clock.now() - by)


def test_timeouts_follow_the_wall_clock_unless_a_stored_timestamp_is_in_the_future() -> None:
    clock = ManualClock()
    times, now_s = RecordClocks(clock), clock.now_s()
    assert times.now_s("a", None) == times.now_s("a", now_s - 5.0) == now_s
    clock.jump(clock.now() + AHEAD)
    assert times.now_s("a", now_s) == now_s + AHEAD.total_seconds()


def test_timeouts_keep_running_if_a_record_has_a_timestamp_in_the_future() -> None:
    clock = ManualClock()
    times, newest_s = RecordClocks(clock), clock.now_s() + 100.0
    assert times.now_s("a", newest_s) == newest_s
    clock.advance(7.0)
    assert times.now_s("a", newest_s) == newest_s + 7.0
    # A timestamp that is written meanwhile becomes the record's newest one.
    assert times.now_s("a", newest_s + 7.0) == newest_s + 7.0
    clock.advance(3.0)
    assert times.now_s("a", newest_s + 7.0) == newest_s + 10.0
    assert times.now_s("b", newest_s) == newest_s, "each record has its own"
    # Once the wall clock has caught up, it applies again.
    clock.advance(200.0)
    assert times.now_s("a", newest_s + 7.0) == clock.now_s()


@pytest.mark.parametrize(
    "newest_s",
    [
        pytest.param((100.0, 90.0, 100.0, 90.0), id="a target comes and goes"),
        pytest.param((100.0, 101.0, 102.0, 103.0), id="a further target is healthy at each look"),
    ],
)
def test_updating_a_record_dated_in_the_future_does_not_restart_its_timeouts(
    newest_s: tuple[float, ...],
):
    """A wrong clock can write a record whose timestamp is in the future. To avoid waiting until
    then, background jobs measure that record's timeouts on a separate clock that starts at the
    timestamp. If each update of the record reset that clock, a timeout might never expire.
    """
    clock = ManualClock()
    times, start_s = RecordClocks(clock), clock.now_s()
    readings = []
    for moment_s in newest_s:
        readings.append(times.now_s("a", start_s + moment_s) - start_s)
        clock.advance(5.0)
    assert readings == [100.0, 105.0, 110.0, 115.0]


def test_timeout_tracker_forgets_records_that_are_no_longer_needed() -> None:
    clock = ManualClock()
    times, newest_s = RecordClocks(clock), clock.now_s() + 100.0
    times.now_s("a", newest_s)
    times.now_s("b", newest_s)
    clock.advance(5.0)
    times.keep_only({"b"})
    assert times.now_s("a", newest_s) == newest_s
    assert times.now_s("b", newest_s) == newest_s + 5.0


# --- rollouts ------------------------------------------------------------------------------------


@pytest.mark.parametrize("another_holder", [False, True])
async def test_staged_rollout_keeps_its_timing_after_the_clock_is_set_back(
    fleet: Fleet, another_holder: bool
) -> None:
    """If a rollout starts while the clock is two hours fast, its timestamps lie in the future once
    the clock is corrected. The rollout must still wait only its configured delays, and not two
    extra hours.
    """
    clock = fleet.lab.clock
    await fleet.set_up(POLICY)
    clock.jump(clock.now() + AHEAD)
    rollout = await fleet.rotate()
    canary = fleet.find_canary()
    await fleet.report(canary)
    set_clock_back(clock)
    if another_holder:
        fleet.duty = fleet.lab.duty()
    await fleet.run_placement()
    clock.advance(MONITOR_S - 1.0)
    await fleet.run_placement()
    assert get_canary_state(fleet, rollout) is TargetState.RELEASED, "not before its time either"
    clock.advance(1.0)
    await fleet.run_placement()
    assert get_canary_state(fleet, rollout) is TargetState.DONE
    clock.advance(DELAY_S - 1.0)
    await fleet.run_placement()
    assert fleet.list_assigned_versions() == [1, 1, 2]
    for _ in range(3):
        clock.advance(DELAY_S)
        await fleet.run_placement()
        await fleet.report()
        clock.advance(MONITOR_S)
        await fleet.run_placement()
    assert fleet.rollout(rollout).state is RolloutState.FINISHED
    assert fleet.list_assigned_versions() == [2, 2, 2]


async def test_rollout_times_out_on_time_after_the_clock_is_set_back(fleet: Fleet) -> None:
    clock = fleet.lab.clock
    await fleet.set_up(POLICY)
    clock.jump(clock.now() + AHEAD)
    rollout = await fleet.rotate()
    set_clock_back(clock)
    await fleet.run_placement()
    clock.advance(TIMEOUT_S - 1.0)
    await fleet.run_placement()
    assert fleet.rollout(rollout).state is RolloutState.RUNNING
    clock.advance(1.0)
    await fleet.run_placement()
    assert fleet.rollout(rollout).state is RolloutState.ROLLED_BACK


async def test_leader_with_a_slow_clock_does_not_shorten_rollout_monitoring(fleet: Fleet) -> None:
    """A rollout watches each updated task's health for a fixed period. If a leader with a slow
    clock recorded too early a start for that period, the next leader would end it too soon. So a
    leader never writes a timestamp older than those already in the rollout.
    """
    clock = fleet.lab.clock
    await fleet.set_up(POLICY)
    rollout = await fleet.rotate()
    released_at = fleet.rollout(rollout).targets[0].released_at
    set_clock_back(clock)
    await fleet.run_placement()
    await fleet.report(fleet.find_canary())
    (seen,) = (t.healthy_since for t in fleet.rollout(rollout).targets if t.healthy_since)
    assert released_at is not None
    assert seen >= released_at
    clock.jump(clock.now() + AHEAD)
    fleet.duty = fleet.lab.duty()
    await fleet.run_placement()
    assert get_canary_state(fleet, rollout) is TargetState.RELEASED


def get_canary_state(fleet: Fleet, rollout: str) -> TargetState:
    (canary,) = (t for t in fleet.rollout(rollout).targets if t.released_at is not None)
    return canary.state


# --- hooks ---------------------------------------------------------------------------------------


async def test_rotation_hook_retry_delay_is_still_ten_minutes_after_5000_attempts(
    rotating: RotationLab,
):
    await rotating.start()
    often = msgspec.structs.replace(rotating.rotation, attempts=5_000)
    assert with_attempt(often, 1_000.0).next_try_at == 1_600.0
    assert attempted_at_s(with_attempt(often, 1_000.0)) == 1_000.0


async def test_rotation_hook_is_retried_on_time_after_the_clock_is_set_back(rotating: RotationLab):
    clock = rotating.control.clock
    rotating.party.refuses.add(HookAction.PREPARE)
    clock.jump(clock.now() + AHEAD)
    await rotating.start()
    duty = rotating.duty()
    while rotating.rotation.attempts < 1:
        await duty.round()
    rotating.party.refuses.clear()
    set_clock_back(clock)
    await duty.round()
    assert rotating.rotation.step is RotationStep.PREPARE, "not before its time"
    clock.advance(2.0)
    await duty.round()
    assert rotating.rotation.step is not RotationStep.PREPARE
