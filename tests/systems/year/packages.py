"""What the README's installation needs on a machine without a network: a clone, and packages.

pip picks and downloads the packages here, as it would for a user; the machine's pip finds them by
its configuration. So the commands are typed unchanged.
"""

import re
import shutil
import subprocess
import sys
import tomllib

from tests.harness.documentation.how_to_pages import ROOT
from tests.harness.host.booted import UID

RELEASES = {"0.4.0": "e9b62155", "0.5.0": "6f64bc6a", "0.6.0": "01b9878f", "0.7.0": "64a77e55"}


def git(*words):
    return subprocess.run(["git", *words], cwd=ROOT, capture_output=True, check=True).stdout


def download_newest(directory, python=None):
    """Download for the system's Python, or for another one that has its own pip."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())
    wanted = [*project["project"]["dependencies"], *project["build-system"]["requires"]]
    _download(directory, wanted, python)


def download_locked(directory, commit):
    """Download the versions in a release's lock: its caps may exclude the newest ones."""
    lock = git("show", f"{commit}:requirements.lock").decode()
    _download(directory, ["--no-deps", *re.findall(r"^[\w-]+==\S+", lock, re.MULTILINE)])


def _download(directory, wanted, python=None):
    pip = [python or sys.executable, "-m", "pip", "-qq"]
    if python is None:
        pip += ["--python", "/usr/bin/python3"]
    subprocess.run([*pip, "download", "--dest", directory, *wanted], check=True)


def offer_packages(machine, directory):
    shutil.copytree(directory, machine.disk / "var/packages", dirs_exist_ok=True)
    settings = "[global]\nno-index = yes\nfind-links = /var/packages\n"
    (machine.disk / "etc/pip.conf").write_text(settings)


def check_out(machine, commit=None):
    """Make ~/clone a commit, or the files of this checkout."""
    clone = machine.home / "clone"
    shutil.rmtree(clone, ignore_errors=True)
    clone.mkdir()
    if commit:
        archive = git("archive", commit)
    else:
        names = git("ls-files", "-z", "--cached", "--others", "--exclude-standard")
        pack = ["tar", "-c", "--null", "--ignore-failed-read", "--files-from=-"]
        archive = subprocess.check_output(pack, cwd=ROOT, input=names)
    subprocess.run(["tar", "-x"], cwd=clone, input=archive, check=True)
    subprocess.run(["chown", "-hR", f"{UID}:{UID}", clone], check=True)
