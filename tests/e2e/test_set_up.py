"""Setting up a checkout, where an earlier try was cut short."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.mark.slow
def test_environment_without_pip_is_made_again(tmp_path):
    """Ctrl-C while it was made left one; each later try then failed for want of pip."""
    script = ROOT / "tools" / "setup_venv.sh"
    for empty in ("requirements-dev.lock", "strongroom/__init__.py", "pyproject.toml"):
        (tmp_path / empty).parent.mkdir(exist_ok=True)
        (tmp_path / empty).touch()
    make_venv = [sys.executable, "-m", "venv", "--without-pip", ".venv"]
    subprocess.run(make_venv, cwd=tmp_path, check=True)
    ask_pip = [tmp_path / ".venv" / "bin" / "python", "-m", "pip", "--version"]
    assert subprocess.run(ask_pip, capture_output=True, check=False).returncode != 0
    # There is no package here to install, so the script itself fails in the end.
    subprocess.run(["bash", script, sys.executable], cwd=tmp_path, capture_output=True, check=False)
    subprocess.run(ask_pip, check=True)
