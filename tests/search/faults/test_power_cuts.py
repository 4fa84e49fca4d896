"""A power cut during a restore, a migration or a quorum recovery loses no data."""

import pytest

from tests.harness.clusters.store_copies import OPERATIONS
from tests.harness.host.mounts import require_mounting, run_in_private_mounts
from tests.harness.servers.etcd_cluster import require_etcd

SCRIPT = """
import sys
from tests.search.faults.power_cuts import cut_at_each_step

cut_at_each_step(sys.argv[1])
"""


@pytest.mark.needs_root
@pytest.mark.parametrize("operation", OPERATIONS)
def test_power_cut_leaves_the_old_state_or_the_whole_copy(operation: str) -> None:
    require_etcd()
    require_mounting()
    done = run_in_private_mounts(SCRIPT, operation)
    assert done.returncode == 0, done.stderr[-6000:]
