"""What root starts imports nothing that lies in the current directory or in PYTHONPATH."""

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
def elsewhere(tmp_path: Path) -> Path:
    """A directory with modules of somebody else, named as some that both programs import."""
    for name in ("strongroom", "argparse", "json", "signal"):
        (tmp_path / f"{name}.py").write_text("raise SystemExit('a module of somebody else ran')\n")
    return tmp_path


def start(command: list[str], directory: Path) -> subprocess.CompletedProcess[str]:
    environment = os.environ | {"PYTHONPATH": str(directory)}
    return subprocess.run(
        [*command, "--version"],
        cwd=directory, env=environment, capture_output=True, text=True, check=False,
    )  # fmt: skip


def started_by_unit(program: str) -> list[str]:
    """Return what the unit starts, up to the program, from this venv."""
    name = {"strongroom": "strongroom-manager", "strongroom-agent": "strongroom-agent"}[program]
    unit = (PACKAGING / "systemd" / f"{name}.service").read_text()
    (line,) = [one for one in unit.splitlines() if one.startswith("ExecStart=")]
    shipped = line.removeprefix("ExecStart=").split()
    words = [word.replace("/opt/strongroom/bin", str(SCRIPTS)) for word in shipped]
    return words[: words.index(str(SCRIPTS / program)) + 1]


def launched(program: str) -> list[str]:
    """Return how the kernel starts the launcher, with this venv's Python."""
    launcher = PACKAGING / "bin" / program
    interpreter = launcher.read_text().splitlines()[0]
    assert interpreter.startswith("#!/opt/strongroom/bin/python ")
    assert launcher.stat().st_mode & 0o111
    return [sys.executable, *interpreter.split()[1:], str(launcher)]


@pytest.mark.threat("T-76")
@pytest.mark.parametrize("program", PROGRAMS)
def test_units_import_nothing_of_others(program: str, elsewhere: Path) -> None:
    done = start(started_by_unit(program), elsewhere)
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"{program} {__version__}\n", done.stderr


@pytest.mark.threat("T-76")
@pytest.mark.control("T-76", without="packaging/bin/strongroom")
@pytest.mark.parametrize("program", PROGRAMS)
def test_launchers_import_nothing_of_others(program: str, elsewhere: Path) -> None:
    done = start(launched(program), elsewhere)
    assert done.returncode == 0, done.stderr
    assert done.stdout == f"{program} {__version__}\n", done.stderr
    # Without the launcher's way to start Python.
    shadowed = start([sys.executable, str(PACKAGING / "bin" / program)], elsewhere)
    assert "a module of somebody else ran" in shadowed.stderr
