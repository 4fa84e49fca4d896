"""Provides the programs of this checkout and of the previous release, installed as users have them.

In the development environment, some libraries load development tools, which costs memory and time.
So the checkout is installed from its wheel, like the release.
"""

import atexit
import compileall
import functools
import shutil
import tempfile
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
