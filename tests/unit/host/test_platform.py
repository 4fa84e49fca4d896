"""Tests that connection errors suggest `systemctl` only if a systemd unit runs the daemon."""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.parametrize(
    ("command", "daemon", "uses_unit"),
    [
        ("strongroom status --admin-socket", "manager", True),
        ("strongroom status --admin-socket dead.sock", "manager", False),
        ("strongroom-agent exec --service web --timeout 0 -- true", "agent", True),
        ("strongroom-agent exec --service web --timeout 0 --run-dir . -- true", "agent", False),
        ("strongroom-agent get db --socket dead.sock", "agent", True),
    ],
)
def test_connection_error_suggests_systemctl_only_if_the_daemon_has_a_systemd_unit(
    tmp_path, monkeypatch, command, daemon, uses_unit
):
    program, *words = command.split()
    argv = [Path(sys.executable).with_name(program), *words]
    environment = os.environ | {"STRONGROOM_DEV": str(tmp_path)}  # moves all default paths
    monkeypatch.chdir(tmp_path)
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind("dead.sock")
    before = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
    unit = tmp_path / f"etc/systemd/system/strongroom-{daemon}.service"
    unit.parent.mkdir(parents=True)
    unit.touch()
    after = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
    assert "systemctl" not in before.stderr
    assert (f"`systemctl status strongroom-{daemon}`" in after.stderr) is uses_unit
    assert after.returncode == before.returncode
