"""Installs the raftos library into a venv of its own, with pinned dependencies.

In a source checkout, the venv stays in build/ for reuse. Otherwise it is removed with the lab's
other files. If the lab has an offline bundle of packages, pip installs from that bundle.

raftos dates from 2017 and must be built with setuptools. A checkout already has setuptools in its
main venv. Without a checkout, pip downloads it.
"""

import os
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

from strongroom.lab.bundle import PIP_OPTIONS, WHEELS
from strongroom.lab.machine.installation import describe_missing_pip

_LOCK = Path(__file__).with_name("requirements.lock")
_STAMP = ".strongroom-exhibit"
_TIMEOUT_S = 300.0


class Library:
    """The virtual environment in which raftos is installed."""

    def __init__(self, checkout: Path | None, state: Path = Path()) -> None:
        self._checkout = checkout
        self._venv = (checkout / "build" if checkout else state / "scratch") / "raftos-venv"

    @property
    def python(self) -> Path:
        """The Python interpreter of the venv in which raftos is installed."""
        return self._venv / "bin" / "python"

    @property
    def is_current(self) -> bool:
        """Whether the raftos venv exists and can be reused.

        The venv must be rebuilt if it was moved, or if `requirements.lock` or the Python version
        has changed.
        """
        try:
            return (self._venv / _STAMP).read_text() == self._key()
        except FileNotFoundError:
            return False

    def commands(self) -> list[list[str]]:
        """Return the commands that create the venv and install raftos."""
        version = f"python{sys.version_info.major}.{sys.version_info.minor}"
        packages = self._venv / "lib" / version / "site-packages"
        pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "install"]
        options = list(PIP_OPTIONS)
        if self._checkout is None:
            options.remove("--no-build-isolation")
        return [
            [sys.executable, "-m", "venv", "--clear", "--without-pip", str(self._venv)],
            [*pip, *options, "--requirement", str(_LOCK), "--target", str(packages)],
        ]

    def install(self) -> str:
        """Create the venv; return an error message, or an empty string on success."""
        if problem := describe_missing_pip():
            return problem
        environment = dict(os.environ)
        if self._checkout is not None and (self._checkout / WHEELS).is_dir():
            environment |= {"PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(self._checkout / WHEELS)}
        for command in self.commands():
            done = subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                env=environment,
                timeout=_TIMEOUT_S,
                check=False,
            )
            if done.returncode:
                errors = done.stderr.strip().splitlines()
                return errors[-1] if errors else f"exit code {done.returncode}"
        (self._venv / _STAMP).write_text(self._key())
        return ""

    def _key(self) -> str:
        lock = _LOCK.read_bytes()
        return f"{sha256(lock).hexdigest()} {sys.version} {self._venv}"
