"""Tests that the cost of `add_guards` grows linearly with the size of a Compose file."""

import cProfile
import pstats

import pytest

from strongroom.cluster.features.adopt.guard import GUARD_VOLUME, add_guards
from strongroom.cluster.features.adopt.moves import Move


@pytest.mark.parametrize("service", ["{image: app}", "{volumes: [./a:/a]}", "{<<: *shared}"])
def test_add_guards_cost_grows_linearly_with_the_number_of_services(service):
    def count_calls(size):
        names = [f"s{number}" for number in range(size)]
        text = "x-shared: &shared {volumes: [./b:/b]}\nservices:\n  unmoved: {<<: *shared}\n"
        text += "".join(f"  {name}: {service}\n" for name in names)
        moves = [Move(name, name, "/run/secrets") for name in names]
        with cProfile.Profile() as profile:
            guarded = add_guards(text, moves)
        assert guarded.count(GUARD_VOLUME) == size
        return pstats.Stats(profile).total_calls

    assert count_calls(40) < 4.4 * count_calls(10)
