"""Helpers that run a cluster under the shipped units in a real systemd."""

import json
import re
import shutil
import signal
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.running import SCRIPTS, wait_until
from tests.harness.host.processes import list_children
from tests.harness.host.systemd import UserSystemd, user_systemd
from tests.harness.host.tracing import is_traceable_by_same_user
from tests.harness.network.ports import find_free_ports
from tests.harness.servers.etcd_cluster import require_etcd

UNITS = Path(__file__).parents[3] / "packaging" / "systemd"
MANAGER, AGENT = "strongroom-manager.service", "strongroom-agent.service"
UID = 21_700
SERVICE = "web.service"
ENDS_BY_SIGNAL = """
import os, shutil, signal, sys, time
shutil.copyfile("/run/secrets/db", "/run/web/derived")
told = os.open(sys.argv[1], os.O_WRONLY | os.O_NONBLOCK)
signal.set_wakeup_fd(told)  # one byte for each signal
signal.signal(signal.SIGTERM, lambda *_: None)
os.ftruncate(told, 0)  # tells the test that the handler is in place
while not os.fstat(told).st_size:
    time.sleep(0.01)
time.sleep(0.5)
signal.signal(signal.SIGTERM, signal.SIG_DFL)
os.kill(os.getpid(), signal.SIGTERM)
"""
COMPILES = """
import ctypes, mmap, sys
memory = mmap.mmap(-1, 4096, prot=mmap.PROT_READ | mmap.PROT_WRITE)
start = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(memory)))
sys.exit(ctypes.CDLL(None).mprotect(start, 4096, mmap.PROT_READ | mmap.PROT_EXEC) != 0)
"""
"""A script that makes writable memory executable, as the JIT compilers of Node and Java do."""


@pytest.fixture
def base() -> Iterator[Path]:
    # Not under /tmp: the manager's unit has a /tmp of its own.
    base = Path(tempfile.mkdtemp(prefix="sr-", dir="/srv"))
    base.chmod(0o711)
    yield base
    shutil.rmtree(base)


@pytest.fixture
def systemd(base: Path) -> Iterator[UserSystemd]:
    with user_systemd(base) as running:
        yield running


def write_manager_settings(base: Path) -> Path:
    """Write a `manager.toml` that uses free ports and directories under `base`; return its path."""
    api, join, peer = find_free_ports(3)
    for name in ("data", "sockets"):
        (base / name).mkdir(mode=0o700)
    settings = {
        "name": "m1", "advertise": "127.0.0.1", "data_dir": f"{base}/data",
        "run_dir": f"{base}/sockets", "api_listen": f"127.0.0.1:{api}",
        "join_listen": f"127.0.0.1:{join}", "peer_listen": f"127.0.0.1:{peer}",
        "etcd": str(require_etcd()),
    }  # fmt: skip
    file = base / "manager.toml"
    file.write_text("".join(f'{key} = "{value}"\n' for key, value in settings.items()))
    (base / "join").write_text(settings["join_listen"])
    return file


def check_cluster_under_units(systemd: UserSystemd) -> None:
    """Run a manager and an agent under Strongroom's systemd units, and check that they work.

    The check initialises a cluster on etcd, joins a node, delivers and rotates a secret, and
    restarts both daemons.
    """
    base = systemd.base
    shell = CommandLine(base / "shell")
    file, socket = write_manager_settings(base), f"{base}/sockets/admin.sock"
    systemd.install(UNITS / MANAGER, {"/etc/strongroom/manager.toml": str(file)}, base)
    flags = f"run --data-dir {base}/agent --run-dir {base}/mounts"
    systemd.install(UNITS / AGENT, {"strongroom-agent run": f"strongroom-agent {flags}"}, base)
    try:
        systemd.ok("systemctl", "--user", "start", MANAGER)
        assert systemd.read_property(MANAGER, "StatusText") == "empty"
        key = str(base / "key")
        shell.ok("init", "--engine", "etcd", "--unlock-key-file", key, "--admin-socket", socket)
        wait_until(lambda: systemd.read_property(MANAGER, "StatusText") == "serving", "it serves")
        token = shell.ok("token", "create", "--role", "worker").encode()
        shell.ok(
            "join", "--name", "n1", "--manager", (base / "join").read_text(),
            "--data-dir", f"{base}/agent", stdin=token, program="strongroom-agent",
        )  # fmt: skip
        systemd.ok("systemctl", "--user", "start", AGENT)
        wait_until(
            lambda: systemd.read_property(AGENT, "StatusText") == "in session with a manager",
            "the agent is in session",
        )
        for unit in (MANAGER, AGENT):
            pid = int(systemd.read_property(unit, "MainPID"))
            assert not is_traceable_by_same_user(pid)
        engine = Path(
            f"/proc/{list_children(int(systemd.read_property(MANAGER, 'MainPID')))[0]}/limits"
        )
        assert re.search(r"^Max core file size +1 +1 ", engine.read_text(), re.MULTILINE)
        check_delivery(systemd, shell)
        check_documented_service_unit(systemd)
        systemd.ok("systemctl", "--user", "restart", MANAGER)
        assert systemd.read_property(MANAGER, "StatusText").startswith("locked")
        shell.ok("unlock", "--admin-socket", socket, stdin=Path(key).read_bytes())
        wait_until(
            lambda: systemd.read_property(MANAGER, "StatusText") == "serving", "it serves again"
        )
        assert (
            systemd.read_property(MANAGER, "NRestarts")
            == systemd.read_property(AGENT, "NRestarts")
            == "0"
        )
    finally:
        systemd.run("systemctl", "--user", "stop", SERVICE, AGENT, MANAGER)


def check_documented_service_unit(systemd: UserSystemd) -> None:
    """Run a program under the example systemd unit from the manual, and check that it stops
    cleanly.

    The program must receive exactly one SIGTERM, and systemd must report success. The program must
    also be able to copy its secret to a `TemporaryFileSystem=` mount, as the manual recommends.
    """
    manual = UNITS.parents[1] / "docs" / "how-to"
    page = (manual / "install.md").read_text()
    details = "".join(path.read_text() for path in manual.parent.rglob("*.md"))  # also a release's
    (memory,) = re.findall(r"`(TemporaryFileSystem=.*?)`", details)
    (text,) = re.findall(r"^```ini\n(.*?exec --service web.*?)^```", page, re.MULTILINE | re.DOTALL)
    signal_log, program = systemd.base / "signals", systemd.base / "program"
    signal_log.write_text("not started")
    signal_log.chmod(0o666)
    program.write_text(ENDS_BY_SIGNAL)
    program.chmod(0o644)
    memory = memory.replace("UID", str(UID))
    (systemd.base / SERVICE).write_text(text.replace("[Service]", f"[Service]\n{memory}"))
    words = {
        "/usr/local/bin/strongroom-agent exec": f"{SCRIPTS}/strongroom-agent exec"
        f" --run-dir {systemd.base}/mounts",
        "/usr/local/bin/web": f"/usr/bin/python3 -I {program} {signal_log}",
    }
    systemd.install(systemd.base / SERVICE, words, systemd.base)
    systemd.ok("systemctl", "--user", "start", SERVICE)
    wait_until(lambda: not signal_log.read_text(), "the program runs")
    systemd.ok("systemctl", "--user", "stop", SERVICE)
    received = list(signal_log.read_bytes())
    assert received == [signal.SIGTERM], f"the program received the signals {received}"
    assert systemd.read_property(SERVICE, "Result") == "success"


def check_delivery(systemd: UserSystemd, shell: CommandLine) -> None:
    """Check that an agent that runs under systemd delivers a secret to a service.

    Rotating the secret must run the service's on-change command. Another rotation must reach the
    service after the agent has restarted.
    """
    seen = systemd.base / "seen"
    seen.touch()
    seen.chmod(0o666)
    command = systemd.base / "on-change"
    command.write_text(f"#!/bin/sh\n{{ id -u; cat /run/secrets/db; }} > {seen}\n")
    command.chmod(0o755)
    shell.ok("secret", "create", "db", "-", stdin=b"one")
    shell.ok(
        "service", "create", "web", "--secret", "db", "--uid", str(UID), "--gid", str(UID),
        "--replicas", "1", "--on-change-command", str(command),
        "--health-cmd", json.dumps(["/usr/bin/python3", "-Ic", COMPILES]),
        "--health-interval", "1s",
    )  # fmt: skip
    mounted = Path(f"/proc/{systemd.pid}/root{systemd.base}/mounts/secrets/web/db")
    assert mounted.read_bytes() == b"one"
    shell.ok("secret", "rotate", "db", "-", stdin=b"two")
    wait_until(
        lambda: seen.read_bytes() == f"{UID}\ntwo".encode(), "the command ran as the service"
    )
    systemd.ok("systemctl", "--user", "restart", AGENT)
    assert mounted.read_bytes() == b"two"
    shell.ok("secret", "rotate", "db", "-", stdin=b"three")
    assert mounted.read_bytes() == b"three"
