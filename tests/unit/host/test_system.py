"""The system's clock and entropy, and the tests' replacements for them."""

from datetime import UTC, datetime, timedelta

import pytest

from strongroom.cluster.host.system import Clock, Entropy
from tests.harness.fakes.clock import ManualClock
from tests.harness.fakes.entropy import SeededEntropy


@pytest.mark.parametrize("clock", [Clock(), ManualClock()])
def test_now_returns_utc(clock: Clock) -> None:
    assert clock.now().tzinfo is UTC


@pytest.mark.parametrize("clock", [Clock(), ManualClock()])
def test_monotonic_time_and_boottime_never_decrease(clock: Clock) -> None:
    assert clock.monotonic_s() <= clock.monotonic_s()
    assert clock.boottime_s() <= clock.boottime_s()


@pytest.mark.parametrize("entropy", [Entropy(), SeededEntropy(1)])
def test_random_tokens_have_requested_size_and_differ(entropy: Entropy) -> None:
    draws = [entropy.token(32) for _ in range(4)]
    assert {len(draw) for draw in draws} == {32}
    assert len(set(draws)) == len(draws)


@pytest.mark.parametrize("entropy", [Entropy(), SeededEntropy(1)])
def test_uniform_random_number_stays_within_the_requested_bounds(entropy: Entropy) -> None:
    assert all(2.0 <= entropy.uniform(2.0, 3.0) <= 3.0 for _ in range(100))


def test_manual_clock_advances_wall_monotonic_and_boot_time_together() -> None:
    clock = ManualClock()
    before = (clock.now(), clock.monotonic_s(), clock.boottime_s())
    clock.advance(timedelta(minutes=1))
    assert clock.now() - before[0] == timedelta(minutes=1)
    assert clock.monotonic_s() - before[1] == 60
    assert clock.boottime_s() - before[2] == 60


def test_simulated_suspend_advances_boottime_but_not_monotonic_time() -> None:
    clock = ManualClock()
    monotonic_s, boottime_s = clock.monotonic_s(), clock.boottime_s()
    clock.advance(3600, asleep=True)
    assert clock.monotonic_s() == monotonic_s
    assert clock.boottime_s() == boottime_s + 3600


def test_manual_clock_can_move_only_wall_time_backwards() -> None:
    clock = ManualClock()
    monotonic_s = clock.monotonic_s()
    clock.jump(datetime(2020, 1, 1, tzinfo=UTC))
    assert clock.now().year == 2020
    assert clock.monotonic_s() == monotonic_s
    with pytest.raises(ValueError, match="does not go back"):
        clock.advance(-1)


def test_same_seed_gives_same_random_values() -> None:
    first, again, other = SeededEntropy(5), SeededEntropy(5), SeededEntropy(6)
    assert first.token(16) == again.token(16) != other.token(16)
    assert first.uniform(0, 1) == again.uniform(0, 1)
