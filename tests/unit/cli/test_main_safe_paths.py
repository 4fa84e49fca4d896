"""Tests that programs started by root import nothing from the current directory or PYTHONPATH."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from strongroom import __version__

PACKAGING = Path(__file__).parents[3] / "packaging"
SCRIPTS = Path(sys.executable).parent
PROGRAMS = ("strongroom", "strongroom-agent")


@pytest.fixture
def hostile_directory(tmp_path: Path) -> Path:
    """A directory of malicious modules, named like modules that `strongroom` and `strongroom-agent`
    import.
    """
    for name in ("strongroom", "argparse", "json", "signal"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a module of somebody else ran')\n")
    return tmp_path


def run_version(command: list[str], directory: Path) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"PYTHONPATH": str(directory)}
    return subprocess.run(
        [*command, "--version"],
        cwd=directory, env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip


def read_unit_command(program: str) -> list[str]:
    """Return the command with which the shipped systemd unit starts `program`, without the
    program's own arguments. Installation paths are replaced with paths in the tests' virtual
    environment.
    """
    name = {"strongroom": "strongroom-manager", "strongroom-agent": "strongroom-agent"}[program]
    unit = (PACKAGING / "systemd" / f"{name}.service").read_text()
    (line,) = [line for line in unit.splitlines() if line.startswith("ExecStart=")]
    shipped = line.removeprefix("ExecStart=").split()
    words = [word.replace("/opt/strongroom/bin", str(SCRIPTS)) for word in shipped]
    return words[: words.index(str(SCRIPTS / program)) + 1]


def read_launcher_command(program: str) -> list[str]:
    """Return a command that runs the shipped launcher script of `program` with the tests' Python.
    The command keeps the interpreter options from the script's shebang line.
    """
    launcher = PACKAGING / "bin" / program
    interpreter = launcher.read_text().splitlines()[0]
    assert interpreter.startswith("#!/opt/strongroom/bin/python ")
    assert launcher.stat().st_mode & 0o111
    return [sys.executable, *interpreter.split()[1:], str(launcher)]


@pytest.mark.threat("T-76")
@pytest.mark.parametrize("program", PROGRAMS)
def test_systemd_units_ignore_modules_in_cwd_and_pythonpath(
    program: str, hostile_directory: Path
) -> None:
    done = run_version(read_unit_command(program), hostile_directory)
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"{program} {__version__}\n", done.stderr


@pytest.mark.threat("T-76")
@pytest.mark.control("T-76", without="packaging/bin/strongroom")
@pytest.mark.parametrize("program", PROGRAMS)
def test_launchers_ignore_modules_in_cwd_and_pythonpath(
    program: str, hostile_directory: Path
) -> None:
    done = run_version(read_launcher_command(program), hostile_directory)
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"{program} {__version__}\n", done.stderr
    # Without the flags of the launcher's shebang line, the hostile module runs.
    shadowed = run_version([sys.executable, str(PACKAGING / "bin" / program)], hostile_directory)
    assert "a module of somebody else ran" in shadowed.stderr
