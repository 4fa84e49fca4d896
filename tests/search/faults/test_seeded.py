"""Performs a short fault-injection run with three managers and a few types of faults.

`make faults` performs the full run, with every type of fault and the restore of a backup.
"""

import json
import subprocess
import sys

import pytest

from tests.harness.host.faketime import require_faketime
from tests.harness.servers.etcd_cluster import require_etcd

FAULTS = {
    "kill-leader", "kill-agent", "pause-leader", "leader-alone", "power-loss-all", "evict-agent",
}  # fmt: skip
"""The faults to inject.

A slow run may stop after `runner.LEAST_FAULTS` faults. This set must not be larger, or some of its
faults would never be injected.
"""
TASKS = {"backup", "rotate-record-key", "rotate-root-key"}


@pytest.mark.needs_root
def test_short_fault_injection_run_violates_no_guarantee(tmp_path):
    require_etcd()
    require_faketime()
    argv = [sys.executable, "-m", "tests.search.faults", "--managers", "3", "--clients", "3"]
    argv += ["--minutes", "1", "--seed", "11", "--overlap", "0", "--output", str(tmp_path)]
    argv += ["--only", ",".join(sorted(FAULTS | TASKS))]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-20_000:]
    counts = json.loads((tmp_path / "latest.json").read_text())
    assert counts["faults"].keys() == FAULTS
    assert counts["maintenance"].keys() >= {"backup-whole", *TASKS - {"backup"}}
    # The faults had a visible effect.
    assert counts["resent"] > 0
    assert counts["duty_terms"] > 1
    # Throughput depends on the machine, so require only that the checks had some data.
    assert counts["outcomes"]["ok"] > 50
    assert counts["probe_deliveries"] > 5
    assert counts["revisions_judged"] > 20
