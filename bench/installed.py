"""Provides the programs of this checkout and of the previous release, installed as users have them.

In the development environment, some libraries load development tools, which costs memory and time.
So the checkout is installed from its wheel, like the release.
"""

import atexit
import compileall
import contextlib
import functools
import shutil
import subprocess
import sysconfig
import tempfile
import venv
from collections.abc import Iterator
from pathlib import Path

from tests.harness.host.installed import install_wheel
from tests.harness.release.releases import NEW, Release


@functools.cache
def prepare_scripts(release: Release) -> Path:
    """Return the directory of a release's programs, precompiled to keep that out of timings."""
    scripts = release.scripts
    if release is NEW:
        place = Path(tempfile.mkdtemp(prefix="sr-wheel-"))
        atexit.register(shutil.rmtree, place)
        scripts = install_wheel(place)
    compileall.compile_dir(scripts.parent / "lib", quiet=2)
    return scripts


@contextlib.contextmanager
def install_agent_commands(source: Path) -> Iterator[Path]:
    """Install the source tree `source` in a temporary venv, and yield its `bin` directory.

    `get` and `exec` need only the standard library, so no dependency is installed.
    """
    with tempfile.TemporaryDirectory(prefix="sr-programs-") as base:
        venv.create(base, symlinks=True)
        package = Path(sysconfig.get_path("purelib", "venv", {"base": base}), "strongroom")
        ignored = shutil.ignore_patterns("__pycache__", "lab")
        shutil.copytree(source / "strongroom", package, ignore=ignored)
        # All of it, because another release's commands may import other modules than ours.
        compileall.compile_dir(package, quiet=2)
        launcher = Path(shutil.copy(source / "packaging/bin/strongroom-agent", Path(base, "bin")))
        launcher.write_text(launcher.read_text().replace("/opt/strongroom", base))
        subprocess.run(["chmod", "-R", "a+rx", base], check=True)
        yield launcher.parent
