"""Places of which there are few: whoever comes next finds one."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strongroom.cluster.control.fair_slots import FairSlots

pytestmark = pytest.mark.threat("T-72")


def taken(places: FairSlots, who: str, *, preferred: bool = False) -> int:
    """Return how many places an identity gets that takes what it can."""
    count = 0
    while places.take(who, preferred=preferred):
        count += 1
    return count


def test_one_gets_half_and_the_next_half_of_the_rest() -> None:
    places = FairSlots(512)
    assert [taken(places, who) for who in ("a", "b", "c")] == [256, 128, 64]


def test_what_is_kept_is_for_the_preferred_and_for_no_single_one_of_them() -> None:
    places = FairSlots(512, reserved=128)
    assert sum(taken(places, f"n{number}") for number in range(1_000)) == 384
    assert [taken(places, who, preferred=True) for who in ("eve", "ada")] == [64, 32]


def test_one_identity_has_its_limit_however_many_are_free() -> None:
    places = FairSlots(1_000_000, each=128)
    assert taken(places, "a") == 128


@given(st.lists(st.tuples(st.integers(0, 9), st.booleans()), max_size=200))
def test_places_are_never_given_twice_and_all_come_back(steps: list[tuple[int, bool]]) -> None:
    """Some take, some free; odd ones are preferred."""
    places, held = FairSlots(16, reserved=4), [0] * 10
    for who, frees in steps:
        preferred = who % 2 == 1
        if frees and held[who]:
            places.free(str(who), preferred=preferred)
            held[who] -= 1
        elif not frees:
            held[who] += places.take(str(who), preferred=preferred)
        assert [places.of(str(number)) for number in range(10)] == held
        assert sum(held) <= 16
        assert sum(held[::2]) <= 12
    for who, count in enumerate(held):
        for _ in range(count):
            places.free(str(who), preferred=who % 2 == 1)
    assert places == FairSlots(16, reserved=4)
