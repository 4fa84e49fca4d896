"""The systemd units are valid and hardened, and start commands that exist."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tools.docs_commands import commands

UNITS = ("strongroom-manager.service", "strongroom-agent.service")
EXPOSURE = {"strongroom-manager.service": 2.0, "strongroom-agent.service": 6.5}
"""The highest allowed score of `systemd-analyze security` for each unit, from 0 to 10.

The agent scores worse: its mounts must be visible to the host, so it cannot have a mount namespace.
"""
NAMESPACED = re.compile(
    r"^(Protect(System|Home|Kernel\w+|ControlGroups|Clock|Proc)|Private(Tmp|Devices|Mounts|Users)"
    r"|ReadOnlyPaths|ReadWritePaths|InaccessiblePaths|TemporaryFileSystem|Bind\w*Paths|RootDirectory"
    r"|MountFlags|ProcSubset|RuntimeDirectory|DynamicUser)=",
    re.MULTILINE,
)
systemd = pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="no systemd")


def read_unit(root: Path, name: str) -> str:
    return (root / "packaging" / "systemd" / name).read_text()


def install_unit(root: Path, name: str, directory: Path) -> Path:
    """Copy a unit into `directory`, with `true` as its program so that systemd finds one."""
    copy = directory / name
    copy.write_text(
        read_unit(root, name).replace("/opt/strongroom/bin/", f"{shutil.which('true')} ")
    )
    return copy


@systemd
@pytest.mark.parametrize("name", UNITS)
def test_unit_passes_systemd_verify_without_warning(root: Path, name: str, tmp_path: Path) -> None:
    copy = install_unit(root, name, tmp_path)
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(copy)],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0
    assert done.stdout == ""
    # It tells of other units of this machine as well.
    assert name not in done.stderr


@systemd
def test_docker_socket_unit_and_drop_in_pass_systemd_verify(root: Path, tmp_path: Path) -> None:
    agent = install_unit(root, "strongroom-agent.service", tmp_path)
    drop_ins = tmp_path / f"{agent.name}.d"
    drop_ins.mkdir()
    install_unit(root, "strongroom-agent-docker.conf", drop_ins)
    copy = install_unit(root, "strongroom-agent-docker.socket", tmp_path)
    done = subprocess.run(
        ["systemd-analyze", "verify", "--man=no", str(copy), str(agent)],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert done.returncode == 0
    assert done.stdout == ""
    assert "strongroom-agent" not in done.stderr


@systemd
@pytest.mark.parametrize("name", UNITS)
def test_systemd_analyze_security_score_of_each_unit_stays_within_its_limit(
    root: Path, name: str, tmp_path: Path
) -> None:
    copy = install_unit(root, name, tmp_path)
    threshold = str(int(EXPOSURE[name] * 10))
    done = subprocess.run(
        ["systemd-analyze", "security", "--offline=true", f"--threshold={threshold}", str(copy)],
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    if "unrecognized option" in done.stderr:
        pytest.skip("this systemd judges no unit that is not loaded (250 does)")
    assert done.returncode == 0, done.stdout[-300:]


def test_agent_unit_has_no_private_mount_namespace(root: Path) -> None:
    """Other processes could not see the mounts that the agent made in a private namespace."""
    assert NAMESPACED.search(read_unit(root, "strongroom-agent.service")) is None
    assert NAMESPACED.search(read_unit(root, "strongroom-manager.service")) is not None


@pytest.mark.parametrize("name", UNITS)
def test_unit_disables_swap_and_core_dumps(root: Path, name: str) -> None:
    lines = read_unit(root, name).splitlines()
    assert {"LimitMEMLOCK=infinity", "MemorySwapMax=0", "NoNewPrivileges=yes"} <= set(lines)
    # Its children set a limit of 1, which also stops dumps to a program (core(5)).
    assert "LimitCORE=0:1" in lines


@pytest.mark.parametrize("name", UNITS)
def test_oom_killer_prefers_ordinary_programs_to_strongroom_daemons(root: Path, name: str) -> None:
    """The units also need `OOMPolicy=continue`.

    Without it, systemd stops a daemon when the OOM killer ends a child, such as a health check.
    """
    assert {"OOMScoreAdjust=-900", "OOMPolicy=continue"} <= set(read_unit(root, name).splitlines())


@pytest.mark.parametrize("name", UNITS)
def test_systemd_never_stops_restarting_unit(root: Path, name: str) -> None:
    """By default, systemd stops restarting a unit after 5 starts within 10 seconds."""
    text = read_unit(root, name)
    (pause_s,) = re.findall(r"^RestartSec=(\d+)$", text, re.MULTILINE)
    assert "\nStartLimitIntervalSec=0\n" in text or int(pause_s) * 5 > 10


@pytest.mark.parametrize("name", UNITS)
def test_execstart_line_of_each_unit_runs_an_existing_command(root: Path, name: str) -> None:
    (started,) = re.findall(
        r"^ExecStart=/opt/strongroom/bin/python -I /opt/strongroom/bin/(.*)$",
        read_unit(root, name),
        re.MULTILINE,
    )
    command = started.partition(" --")[0]
    assert command in commands()
