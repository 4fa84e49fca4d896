"""Installs this checkout's wheel in a new venv without development tools, as a user would.

Nothing is downloaded: the locked runtime dependencies are taken from the venv of the tests.
"""

import os
import re
import shutil
import subprocess
import sys
import sysconfig
import venv
from importlib import metadata
from pathlib import Path

from hatchling.builders.wheel import WheelBuilder

ROOT = Path(__file__).resolve().parents[3]


def install_wheel(place: Path, extra: tuple[str, ...] = ()) -> Path:
    """Install the wheel into a new world-readable venv in `place`; return its `bin` directory."""
    umask = os.umask(0o022)
    try:
        wheel = next(WheelBuilder(str(ROOT)).build(directory=str(place), versions=["standard"]))
        environment = place / "venv"
        venv.create(environment, symlinks=True)
        packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(environment)}))
        locked = re.findall(r"^([\w-]+)==", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
        for name in (*locked, *extra):
            _copy_distribution(name, packages)
        pip = [sys.executable, "-m", "pip", "--python", environment / "bin/python", "--quiet"]
        subprocess.run([*pip, "install", "--no-index", "--no-deps", wheel], check=True)
    finally:
        os.umask(umask)
    return environment / "bin"


def _copy_distribution(name: str, packages: Path) -> None:
    for distribution in metadata.distributions(name=name):  # none if it is for another platform
        for file in distribution.files or ():
            source = Path(file.locate())
            if ".." not in file.parts and source.is_file():
                (packages / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(source, packages / file)  # with its time, so its bytecode stays valid
