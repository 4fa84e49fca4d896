"""`add_guards` edits a Compose file so that it cannot start without its override file. The cost of
that edit must grow linearly with the number of services.
"""

import cProfile
import pstats

import pytest

from strongroom.cluster.features.adopt.guard import GUARD_VOLUME, add_guards
from strongroom.cluster.features.adopt.moves import Move


@pytest.mark.parametrize("service", ["{image: app}", "{volumes: [./a:/a]}", "{<<: *shared}"])
def test_cost_of_editing_a_compose_file_grows_linearly_with_its_number_of_services(service):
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
