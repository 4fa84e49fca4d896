"""Check the output of docs/examples/five_ideas.py, and the functions that the docs say it calls."""

import re
import subprocess

import pytest

from tests.harness.documentation import call_trace
from tests.harness.host.mounts import can_mount
from tests.harness.servers.etcd_cluster import find_etcd_binaries

PROGRAM = "docs/examples/five_ideas.py"
IDEAS = {
    "1-replication-by-raft": "show_raft",
    "2-encryption-of-the-store": "show_encryption",
    "3-identity-from-a-join": "show_identity",
    "4-least-privilege": "show_least_privilege",
    "5-files-in-memory": "show_memory",
}
OUTPUT = """\
1. Replication by Raft
  a write with three members: Committed
  a write with two members: Committed
  a write with one member, which is no majority: OutcomeUnknown
2. Encryption of the store
  written-in-clear is on etcd's disk: True
  db-password is on etcd's disk: False
  first-value is on etcd's disk: False
  reading an altered record raises: IntegrityError
3. Identity from a join
  over TLSv1.3, spiffe://example/manager/m1 sees a node: spiffe://example/node/ID
  over TLSv1.3, spiffe://example/manager/m1 sees a node: spiffe://example/node/ID
  a third node, with the spent token, gets: TokenRefused
4. Least privilege
  the node with the task gets: ['password']
  the node without a task gets: []
5. Files in memory
  the service reads: first-value
  after a rotation it reads: second-value
"""
WITH_ROOT = "  another uid reads: Permission denied\n"
WITHOUT_ROOT = "  NOT SHOWN: the service's own tmpfs, and another uid; try `sudo make five-ideas`\n"


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """Run five_ideas.py; return its output and the names of the functions that it called."""
    if not find_etcd_binaries():
        pytest.skip("no etcd; run `make tools`")
    trace = tmp_path_factory.mktemp("five-ideas") / "trace"
    argv = [
        *call_trace.build_traced_command(trace, call_trace.ROOT / PROGRAM),
        find_etcd_binaries()[0],
    ]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stderr == "", done.stdout
    return done.stdout, trace.read_text().splitlines()


def test_five_ideas_example_script_prints_its_reference_output(run):
    printed, _ = run
    last = WITH_ROOT if can_mount() else WITHOUT_ROOT
    assert re.sub(r"node/\w+", "node/ID", printed) == OUTPUT + last


@pytest.mark.parametrize("heading", IDEAS)
def test_five_ideas_example_calls_the_functions_that_the_docs_list(run, heading):
    _, calls = run
    starts = [calls.index(f"{PROGRAM}::{function}") for function in IDEAS.values()]
    start, end = [*starts, len(calls)][list(IDEAS).index(heading) :][:2]
    missing = set(call_trace.list_reading_path(heading)) - set(calls[start:end])
    assert missing == set()
