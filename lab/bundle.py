"""`strongroom lab bundle`: packs the lab into one archive, for a classroom without a network.

The archive contains the last Git commit, the wheels from the lock files for this platform, the etcd
binaries, and any container images saved in build/images. Only the Python packages are downloaded,
by pip. The command changes nothing in the checkout, apart from writing the archive to build/.
"""

import platform
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from strongroom.cluster.host import durable
from strongroom.lab.machine.installation import describe_missing_pip
from strongroom.lab.terminal.shell import LabError

WHEELS = ".wheels"
"""The directory of bundled wheels. If it exists, tools/setup_venv.sh installs from it."""
IMAGES = "build/images"
GUIDE = "OFFLINE.md"
RAFTOS_LOCK = "lab/raftos/requirements.lock"
PIP_OPTIONS = ("--require-hashes", "--no-deps", "--no-build-isolation")
"""The pip options for a lock file.

Dependencies that the lock leaves out are skipped: those of `raftos` do not install on current
Python versions. A package without a wheel is built with the tools that are already installed.
"""
_LOCK = "tools/locks/requirements-dev.lock"
_TOOLS = ("etcd-*", "faketime", "openssh", "pip")
"""What `make lab` and `make test` need of .tools. The other tests' programs are far larger."""
_TIMEOUT_S = 900.0
_GUIDE = """\
# Strongroom's lab without a network

Packed from commit {commit} for {system} with Python {python}. Every machine needs this Python with
its modules venv and ensurepip (Debian: `apt-get install python3-venv`), make, util-linux; the parts
about isolation need root's rights. Nothing is fetched: the packages are in `.wheels/`, etcd is in
`.tools/`{images}.

    tar -xf {archive}
    cd {name}
    make lab ARGS=--list
    make lab

`make lab ARGS=reset` cleans up after a lab that was killed. The pages are in `docs/tutorial/`.
"""


def run(repository: Path | None, output: Path | None) -> int:
    """Write the archive for running the lab offline, and return an exit code.

    Raises LabError if a prerequisite, such as a Git checkout or etcd, is missing.
    """
    if repository is None:
        raise LabError(
            "a bundle is a copy of a Git checkout, and this is an installed package; run "
            "`make lab ARGS=bundle` in a checkout, or see "
            "docs/how-to/teach-a-class.md#without-a-network for a classroom without one"
        )
    commit = _git(repository, "rev-parse", "--short=12", "HEAD")
    if _git(repository, "status", "--porcelain", "--untracked-files=no"):
        sys.stderr.write("lab: uncommitted changes are not included in the bundle\n")
    tools = repository / ".tools"
    if not list(tools.glob("etcd-*/usr/bin/etcd")):
        raise LabError("etcd is not unpacked here; run `make tools`")
    if problem := describe_missing_pip():
        raise LabError(problem)
    name = f"strongroom-{commit}-py{_python()}-{platform.machine()}"
    archive = (output or repository / "build" / f"{name}.tar").resolve()
    archive.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as scratch:
        root = Path(scratch) / name
        root.mkdir()
        _unpack_commit(repository, root)
        sys.stderr.write("lab: downloading the Python packages\n")
        _fetch_wheels(root)
        sys.stderr.write("lab: writing the archive\n")
        for pattern in _TOOLS:
            for tool in tools.glob(pattern):
                shutil.copytree(tool, root / ".tools" / tool.name, symlinks=True)
        images = _copy_images(repository, root)
        guide = _GUIDE.format(
            commit=commit,
            system=f"{platform.system()} on {platform.machine()}",
            python=_python(),
            images=f", container images are in `{IMAGES}/`" if images else "",
            archive=archive.name,
            name=name,
        )
        (root / GUIDE).write_text(guide)
        with tarfile.open(archive, "w") as bundle, durable.removing_on_failure(archive):
            bundle.add(root, arcname=name, filter=_reset_owner)
    sys.stdout.write(f"{archive}: {archive.stat().st_size / 1e6:.0f} MB; see {GUIDE} in it\n")
    return 0


def _python() -> str:
    return f"{sys.version_info.major}.{sys.version_info.minor}"


def _git(repository: Path, *words: str) -> str:
    try:
        done = subprocess.run(
            ["git", "-C", str(repository), *words], capture_output=True, text=True, check=False
        )
    except FileNotFoundError:
        raise LabError("git is not installed; a bundle is packed from a commit") from None
    if done.returncode:
        raise LabError(f"a bundle needs a Git checkout: {done.stderr.strip()}")
    return done.stdout.strip()


def _unpack_commit(repository: Path, root: Path) -> None:
    archive = root / "commit.tar"
    _git(repository, "archive", "--format=tar", f"--output={archive}", "HEAD")
    with tarfile.open(archive) as packed:
        packed.extractall(root, filter="data")
    archive.unlink()


def _fetch_wheels(root: Path) -> None:
    # A classroom may have no compiler. argparse-manpage has no wheel, but is pure Python.
    _download(root, _LOCK, "--only-binary=:all:", "--no-binary=argparse-manpage")
    _download(root, RAFTOS_LOCK)


def _download(root: Path, lock: str, *formats: str) -> None:
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", "download"]
    words = [*formats, "--requirement", str(root / lock), "--dest", str(root / WHEELS)]
    done = subprocess.run(
        [*pip, *PIP_OPTIONS, *words],
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_S,
        check=False,
    )
    if done.returncode:
        raise LabError(f"pip cannot fetch what {lock} names: {done.stderr.strip()[-500:]}")


def _copy_images(repository: Path, root: Path) -> bool:
    found = sorted((repository / IMAGES).glob("*.tar"))
    for image in found:
        (root / IMAGES).mkdir(parents=True, exist_ok=True)
        shutil.copyfile(image, root / IMAGES / image.name)
    return bool(found)


def _reset_owner(member: tarfile.TarInfo) -> tarfile.TarInfo:
    """Make root the owner of an archive member, to hide the account that packed it."""
    member.uid = member.gid = 0
    member.uname = member.gname = "root"
    return member
