"""The programs of this checkout and of earlier releases, as users have them.

The checkout is installed from its wheel, as the releases are: libraries load development tools
where they find them, which takes memory and time.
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
def scripts_of(release: Release) -> Path:
    """Return where a release's programs are, with bytecode: compiling would count otherwise."""
    scripts = release.scripts
    if release is NEW:
        place = Path(tempfile.mkdtemp(prefix="sr-wheel-"))
        atexit.register(shutil.rmtree, place)
        scripts = install_wheel(place)
    compileall.compile_dir(scripts.parent / "lib", quiet=2)
    return scripts
