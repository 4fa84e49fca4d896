"""Unpacks a checkout of the previous release whose images can be built without a network."""

import functools
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.harness.containers.example import LAB
from tests.harness.release.history import COMMITS, PREVIOUS_VERSION

REPOSITORY = Path(__file__).resolve().parents[3]
DEPENDENCY_FILES = ("requirements.lock", "lab/compose/install_pinned.sh")
DEVELOPMENT_LOCK = Path("tools/locks/requirements-dev.lock")


@functools.cache
def unpack_previous_release() -> Path:
    """Unpack the previous release's source code, and return its directory.

    The directory has the same name as the current checkout, so that docker compose treats both as
    one project.
    """
    tree = LAB.with_name(f"release-{PREVIOUS_VERSION}") / LAB.name
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    archive = subprocess.check_output(
        ["git", "-C", REPOSITORY, "archive", COMMITS[PREVIOUS_VERSION]]
    )
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
    shutil.copytree(LAB / ".tools", tree / ".tools")
    _fetch_wheels(tree)
    # A release takes only build tools and the scanner from this file, and gets today's wheels.
    (release_lock,) = tree.rglob(DEVELOPMENT_LOCK.name)
    shutil.copy(LAB / DEVELOPMENT_LOCK, release_lock)
    # With today's line ends and modes, the builder finds the dependencies in its cache.
    if all((tree / name).read_text() == (LAB / name).read_text() for name in DEPENDENCY_FILES):
        for name in DEPENDENCY_FILES:
            shutil.copy(LAB / name, tree / name)
    # The lab's images get other names, so that today's stay.
    file = tree / "docker-compose.yml"
    file.write_text(
        file.read_text().replace("image: strongroom-", f"image: release-{PREVIOUS_VERSION}-")
    )
    return tree


def _fetch_wheels(tree: Path) -> None:
    shutil.copytree(LAB / ".wheels", tree / ".wheels")
    # Add those that today's lock has in another version, for the image's Python and C library.
    have = {"==".join(wheel.name.split("-")[:2]) for wheel in (tree / ".wheels").iterdir()}
    pins = re.findall(r"^[\w-]+==\S+", (tree / "requirements.lock").read_text(), re.MULTILINE)
    if missing := [pin for pin in pins if pin.replace("-", "_") not in have]:
        pip = [sys.executable, "-m", "pip", "download", "--quiet", "--no-deps"]
        (compiled,) = (LAB / ".wheels").glob("pydantic_core-*")
        python = compiled.name.split("-")[2].removeprefix("cp")
        pip += ["--only-binary=:all:", "--python-version", python]
        for libc in ("manylinux2014", "manylinux_2_28", "manylinux_2_34"):
            pip += ["--platform", f"{libc}_{platform.machine()}"]
        subprocess.run([*pip, "--dest", tree / ".wheels", *missing], check=True)
