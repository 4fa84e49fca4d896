"""Tests how `exec` relays a program's sd_notify messages to a real systemd."""

import re
import socket

import pytest

from strongroom.agent.programs import notify_relay
from tests.harness.clusters.dev import TIMEOUT_S, new_user
from tests.harness.clusters.running import wait_until
from tests.harness.components.node import node_in_thread
from tests.harness.host.mounts import reachable_directory
from tests.harness.host.systemd import user_systemd

PROGRAM = """
trap 'systemd-notify RELOADING=1' HUP
trap 'systemd-notify --ready' USR1
trap 'systemd-notify WATCHDOG=1' USR2
trap 'systemd-notify STOPPING=1' ALRM
systemd-notify ERRNO=5 WATCHDOG_USEC=1
systemd-notify --status="watchdog $WATCHDOG_USEC"
while :; do sleep 0.1; done
"""


@pytest.fixture
def node(tmp_path):
    with node_in_thread(tmp_path) as running:
        yield running


@pytest.mark.needs_root
@pytest.mark.threat("T-191")
def test_exec_relays_only_sd_notify_messages_about_program_state_to_systemd(node):
    def send(name):
        systemd.ok("systemctl", "--user", "kill", "--kill-who=main", f"--signal={name}", "web")

    def wait_for(name, value):
        wait_until(lambda: systemd.read_property("web", name) == value, f"{name} is {value}")

    with reachable_directory() as base, user_systemd(base) as systemd:
        (base / "program").write_text(PROGRAM)
        (base / "program").chmod(0o644)
        unit = ("--unit=web", "-pType=notify", "-pWatchdogSec=600", "-pKillMode=mixed")
        command = (*node.build_exec_prefix("red"), "sh", str(base / "program"))
        systemd.ok("systemd-run", "--user", "--no-block", *unit, *command)
        wait_for("StatusText", "watchdog 600000000")
        shown = [
            systemd.read_property("web", name)
            for name in ("NotifyAccess", "ActiveState", "StatusErrno")
        ]
        assert shown == ["main", "activating", "0"]
        for name, state in (("USR1", "active"), ("HUP", "reloading"), ("USR1", "active")):
            send(name)
            wait_for("ActiveState", state)
        fed = systemd.read_property("web", "WatchdogTimestampMonotonic")
        send("USR2")
        wait_until(
            lambda: systemd.read_property("web", "WatchdogTimestampMonotonic") != fed, "it is fed"
        )
        send("ALRM")
        wait_for("ActiveState", "deactivating")
        send("TERM")
        wait_for("ExecMainStatus", "143")


@pytest.mark.needs_root
@pytest.mark.parametrize(
    ("flags", "heard"),
    [
        ((), b"STOPPING=1\nSTATUS=a"),
        (("--restart-on-change",), b"STATUS=a"),
        (("--env", "NOTIFY_SOCKET"), b"STOPPING=1\nSTATUS=a\nERRNO=5"),
    ],
)
def test_exec_filters_shutdown_notifications_to_systemd_according_to_its_flags(
    node, tmp_path, flags, heard
):
    with new_user(tmp_path) as user, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind("")
        environment = user.environment | {"NOTIFY_SOCKET": f"@{systemd.getsockname()[1:].decode()}"}
        command = ("systemd-notify", "--no-block", "STOPPING=1", "STATUS=a", "ERRNO=5")
        process = user.start(*node.build_exec_prefix("red", *flags), *command, env=environment)
        assert process.wait(TIMEOUT_S) == 0, process.stderr.read()
        assert systemd.recv(4096, socket.MSG_DONTWAIT) == heard


@pytest.mark.control("T-191", without="agent/programs/notify_relay.py::select_lines")
def test_mainpid_cannot_be_smuggled_into_relayed_sd_notify_message(monkeypatch):
    """A relayed MAINPID would make systemd adopt an unrelated process, and later kill it."""
    message = b"READY=1\nMAINPID=7\nSTATUS=a\rMAINPID=7\nSTATUS=\0MAINPID=7\nFDSTORE=1\nREADY=1 x"
    assert notify_relay.select_lines(message) == [b"READY=1", b"STATUS=a"]
    monkeypatch.setattr(notify_relay, "_RELAYED", re.compile(rb".*"))
    assert b"MAINPID=7" in notify_relay.select_lines(message)
