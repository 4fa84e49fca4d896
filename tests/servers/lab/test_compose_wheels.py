"""Docker image builds use offline Python wheels, unless those are for another CPU architecture."""

import hashlib
import os
import subprocess
import sys
from pathlib import Path
from zipfile import ZipFile

import pytest

SCRIPT = Path(__file__).resolve().parents[3] / "lab/compose/install_pinned.sh"


def write_wheel(directory: Path, platform: str) -> str:
    """Write a sample Python wheel into `directory`, and return pip's `--hash` option for it.

    The wheel's only module contains the directory's name, so a test can tell where an installed
    copy came from.
    """
    directory.mkdir(parents=True)
    file = directory / f"sample-1-py3-none-{platform}.whl"
    with ZipFile(file, "w") as wheel:
        wheel.writestr("sample.py", f"# {directory.name}")
        wheel.writestr("sample-1.dist-info/METADATA", "Name: sample\nVersion: 1\n")
        wheel.writestr("sample-1.dist-info/WHEEL", "Wheel-Version: 1.0\n")
        wheel.writestr("sample-1.dist-info/RECORD", "")
    link = f'<a href="{file.name}">{file.name}</a>'
    (directory / "index.html").write_text(f"<!DOCTYPE html>{link}")
    return f"--hash=sha256:{hashlib.sha256(file.read_bytes()).hexdigest()}"


@pytest.mark.parametrize(("carried", "origin"), [("any", "build"), ("linux_other", "sample")])
def test_package_index_is_used_only_if_no_offline_wheels_match_the_platform(
    tmp_path, carried, origin
):
    hashes = write_wheel(tmp_path / "build", carried), write_wheel(tmp_path / "index/sample", "any")
    (tmp_path / "lock").write_text(f"sample==1 {hashes[0] if origin == 'build' else hashes[1]}\n")
    script = SCRIPT.read_text().replace("/build/venv/bin/python", sys.executable)
    script = script.replace(" /build", f" {tmp_path}/build")
    subprocess.run(
        ["sh", "-c", f"{script}\ninstall_into out lock", "sh", "nothing"],
        cwd=tmp_path,
        env={
            "PATH": os.defpath,
            "PIP_CONFIG_FILE": os.devnull,
            "PIP_INDEX_URL": (tmp_path / "index").as_uri(),
        },
        check=True,
    )
    assert (tmp_path / "out/sample.py").read_text() == f"# {origin}"
