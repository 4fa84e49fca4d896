"""Provides a clone and Python packages, so that the README's installation works offline.

The packages are downloaded on the host. The test machine's pip.conf points to them, so the README's
commands run unchanged.
"""

import re
import shutil
import subprocess
import sys
import tomllib

from tests.harness.documentation.how_to_pages import ROOT
from tests.harness.host.booted import UID
from tests.harness.release.history import COMMITS, PREVIOUS_VERSION

PREVIOUS_COMMIT = COMMITS[PREVIOUS_VERSION]


def run_git(*words):
    return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, check=True).stdout


def download_newest(directory, python=sys.executable):
    """Download into `directory` the newest versions of Strongroom's dependencies that
    pyproject.toml allows. They are chosen for the interpreter `python`, by default the tests'.
    """
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wanted = [*project["project"]["dependencies"], *project["build-system"]["requires"]]
    _download(directory, wanted, python)


def download_locked(directory, commit, python):
    """Download the dependency versions locked at `commit`, because an old release may not allow the
    newest versions. They are chosen for the interpreter `python`.
    """
    lock = run_git("show", f"{commit}:requirements.lock").decode()
    pins = re.findall(r"^[\w-]+==\S+", lock, re.MULTILINE)
    _download(directory, ["--no-deps", *pins], python)


def _download(directory, wanted, python):
    pip = [sys.executable, "-m", "pip", "-qq", "--python", python]
    subprocess.run([*pip, "download", "--dest", directory, *wanted], check=True)


def offer_packages(machine, directory):
    shutil.copytree(directory, machine.disk / "var/packages", dirs_exist_ok=True)
    settings = "[global]\nno-index = yes\nfind-links = /var/packages\n"
    (machine.disk / "etc/pip.conf").write_text(settings)


def check_out(machine, commit=None):
    """Fill the machine's ~/clone with the files of `commit`, by default those of this checkout."""
    clone = machine.home / "clone"
    shutil.rmtree(clone, ignore_errors=True)
    clone.mkdir()
    if commit:
        archive = run_git("archive", commit)
    else:
        names = run_git("ls-files", "-z", "--cached", "--others", "--exclude-standard")
        pack = ["tar", "-c", "--null", "--ignore-failed-read", "--files-from=-"]
        archive = subprocess.check_output(pack, cwd=ROOT, input=names)
    subprocess.run(["tar", "-x"], cwd=clone, input=archive, check=True)
    subprocess.run(["chown", "-hR", f"{UID}:{UID}", clone], check=True)
