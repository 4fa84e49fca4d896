"""Tests that an exercise's sample application, a shop, stops when its supervisor process ends."""

import os
import signal
import subprocess
import sys

import pytest

from strongroom.lab.machine.processes import identity_of, pause
from strongroom.lab.tasks import supervisor
from tests.harness.clusters.running import wait_until
from tests.harness.host.other_systems import OLD_QEMU


@pytest.mark.parametrize(("start", "system"), [("exec", ()), ("setsid -f", ()), ("exec", OLD_QEMU)])
def test_supervisor_stops_the_sample_application_despite_repeated_sigterm(tmp_path, start, system):
    shop, log = tmp_path / "shop", tmp_path / supervisor.LOG
    shop.mkdir()
    (shop / "start.sh").write_text(f"{start} sh -c 'echo $$; exec sleep 600'")
    command = [sys.executable, "-P", supervisor.__file__, "run", shop, "socket", "0", "0", "inbox"]
    with subprocess.Popen([*system, *command], cwd=tmp_path) as process:
        try:
            wait_until(lambda: log.exists() and log.read_text(), "the shop runs")
            pid = int(log.read_text())
            identity = identity_of(pid)
        finally:
            while process.poll() is None:
                process.terminate()
                pause(0.0001)
    if identity_of(pid) == identity:
        os.kill(pid, signal.SIGKILL)
        pytest.fail("the shop still runs")
