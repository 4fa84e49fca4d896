"""The docs' guide to reading the code must list functions in the order in which they really run."""

import shlex
import subprocess
import sys

from tests.harness.clusters.command_line import CommandLine, open_admin_shell
from tests.harness.clusters.running import SCRIPTS, running_cluster
from tests.harness.documentation import call_trace
from tests.harness.servers.etcd_cluster import require_etcd


def test_rotation_calls_functions_in_the_documented_order(tmp_path):
    trace = tmp_path / "trace"
    for name in ("strongroom", "strongroom-agent"):
        traced = shlex.join(call_trace.build_traced_command(trace, SCRIPTS / name))
        (tmp_path / name).write_text(f'#!/bin/sh\nexec {traced} "$@"\n')
        (tmp_path / name).chmod(0o755)
    with running_cluster(agents=1, engine="etcd", scripts=tmp_path) as cluster:
        cluster.create_secret("db-password", b"first")
        cluster.create_service("web", 20_001, "db-password")
        admin = CommandLine(open_admin_shell(cluster).home, scripts=tmp_path)
        admin.ok("secret", "rotate", "db-password", "-", stdin=b"second")
        assert cluster.agents[0].read("web", "db-password") == b"second"
    later_calls = iter(trace.read_text().splitlines())
    for function in call_trace.list_reading_path("a-real-request"):
        assert function in later_calls, f"{function} does not run after those before it on the page"


def test_five_ideas_example_script_warns_only_once_about_an_untested_etcd_version():
    """To trigger the warning, the test pretends that etcd 3.3 is the only tested version."""
    start = (
        "import runpy; from strongroom.cluster.engine import etcd_version; "
        "etcd_version.OLDEST_PATCH = {(3, 3): 0}; "
        "runpy.run_path('docs/examples/five_ideas.py', run_name='__main__')"
    )
    argv = [sys.executable, "-c", start, require_etcd()]
    printed = subprocess.check_output(argv, cwd=call_trace.ROOT, text=True, timeout=300)
    assert printed.count("is not tested") == 1
