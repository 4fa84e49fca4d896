"""Each changing command runs twice in a row; `harness/repetition/table.py` has the outcomes."""

from contextlib import ExitStack

import pytest

from tests.harness.repetition.judge import play
from tests.harness.repetition.sites import SimulatedSite
from tests.harness.repetition.table import SIMULATED
from tests.harness.simulation.processes import simulated_cluster


@pytest.mark.parametrize("scene", SIMULATED)
def test_second_run_does_what_the_table_says(scene):
    with simulated_cluster() as cluster, ExitStack() as stack:
        faults = play(SimulatedSite(cluster, stack), SIMULATED[scene])
    assert not faults, "\n".join(faults)
