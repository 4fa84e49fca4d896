"""Runs each modifying command twice; `harness/repetition/table.py` lists the expected outcomes."""

from contextlib import ExitStack

import pytest

from tests.harness.repetition.judge import run_scene
from tests.harness.repetition.sites import ObservedSimulation
from tests.harness.repetition.table import SIMULATED
from tests.harness.simulation.processes import simulated_cluster


@pytest.mark.parametrize("scene", SIMULATED)
def test_running_a_cli_command_twice_has_the_outcome_declared_for_that_command(scene):
    with simulated_cluster() as cluster, ExitStack() as stack:
        faults = run_scene(ObservedSimulation(cluster, stack), SIMULATED[scene])
    assert not faults, "\n".join(faults)
