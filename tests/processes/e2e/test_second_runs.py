"""Test the effect of running a command twice, for commands that need a real cluster."""

from contextlib import ExitStack

import pytest

from tests.harness.clusters.running import empty_cluster
from tests.harness.repetition.judge import run_scene
from tests.harness.repetition.sites import ObservedCluster
from tests.harness.repetition.table import ON_PROCESSES

SCENES = [
    pytest.param(name, marks=pytest.mark.long if name == "engines" else ()) for name in ON_PROCESSES
]


@pytest.mark.needs_sqlite(reason="the scenes begin on SQLite, so that one can migrate")
@pytest.mark.parametrize("scene", SCENES)
def test_repeating_a_cli_command_has_the_effect_declared_for_that_command(scene):
    with empty_cluster("etcd") as cluster, ExitStack() as stack:  # its managers know where etcd is
        cluster.initialise(engine="sqlite")
        faults = run_scene(ObservedCluster(cluster, stack), ON_PROCESSES[scene])
    assert not faults, "\n".join(faults)
