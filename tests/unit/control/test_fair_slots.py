"""`FairSlots` shares a limited number of slots so that no caller can take them all."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.control.fair_slots import FairSlots

pytestmark = pytest.mark.threat("T-72")


def take_all_slots(slots: FairSlots, caller: str, *, preferred: bool = False) -> int:
    """Acquire slots from the concurrency limiter `slots` for `caller` until it refuses. Return the
    number of slots acquired.
    """
    count = 0
    while slots.take(caller, preferred=preferred):
        count += 1
    return count


def test_each_caller_gets_at_most_half_of_the_free_slots() -> None:
    slots = FairSlots(512)
    assert [take_all_slots(slots, caller) for caller in ("a", "b", "c")] == [256, 128, 64]


def test_slots_set_aside_for_priority_callers_stay_free_during_a_flood_of_requests() -> None:
    slots = FairSlots(512, reserved=128)
    assert sum(take_all_slots(slots, f"n{number}") for number in range(1_000)) == 384
    assert [take_all_slots(slots, caller, preferred=True) for caller in ("eve", "ada")] == [64, 32]


def test_per_caller_limit_applies_however_many_slots_are_free() -> None:
    slots = FairSlots(1_000_000, each=128)
    assert take_all_slots(slots, "a") == 128


@given(st.lists(st.tuples(st.integers(0, 9), st.booleans()), max_size=200))
def test_slots_are_never_overbooked_and_can_all_be_freed(steps: list[tuple[int, bool]]) -> None:
    """Ten callers acquire and release the 16 slots of a concurrency limiter in random order. Four
    slots are reserved for the preferred (odd-numbered) callers, so the others must never hold more
    than 12 together.
    """
    slots, held = FairSlots(16, reserved=4), [0] * 10
    for caller, frees in steps:
        preferred = caller % 2 == 1
        if frees and held[caller]:
            slots.free(str(caller), preferred=preferred)
            held[caller] -= 1
        elif not frees:
            held[caller] += slots.take(str(caller), preferred=preferred)
        assert [slots.of(str(number)) for number in range(10)] == held
        assert sum(held) <= 16
        assert sum(held[::2]) <= 12
    for caller, count in enumerate(held):
        for _ in range(count):
            slots.free(str(caller), preferred=caller % 2 == 1)
    assert slots == FairSlots(16, reserved=4)
