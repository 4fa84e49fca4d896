"""Helpers that run a manager with another version of etcd, and check that its data is unchanged."""

import functools
import hashlib
import os
import subprocess
from pathlib import Path

import pytest

from tests.harness.clusters.running import ManagerProcess
from tests.harness.servers.etcd_cluster import find_etcd_binaries, require_etcd


@functools.cache
def require_etcd_version(minor: str) -> Path:
    """Return etcd of a minor version such as "3.6", or skip the test.

    It is named by a variable such as STRONGROOM_TEST_ETCD_36, or is an installed etcd.
    """
    variable = f"STRONGROOM_TEST_ETCD_{minor.replace('.', '')}"
    named = os.environ.get(variable)
    for program in [Path(named).absolute()] if named else find_etcd_binaries():
        printed = subprocess.run([program, "--version"], capture_output=True, check=True).stdout
        if f"etcd Version: {minor}.".encode() in printed:
            return program
    pytest.skip(f"etcd {minor} is needed (set {variable} to its path)")


def write_etcd_wrapper(version: str, path: Path, real: Path | None = None) -> Path:
    """Write a script that prints `version` for `--version`, and otherwise runs the real etcd."""
    path.write_text(
        f'#!/bin/sh\n[ "$1" = --version ] && exec echo "etcd Version: {version}"\n'
        f'exec {real or require_etcd()} "$@"\n'
    )
    path.chmod(0o700)
    return path


def restart_with_etcd(manager: ManagerProcess, program: Path, *flags: str) -> None:
    """Restart a manager with another etcd; it is then locked."""
    manager.stop()
    manager.argv[manager.argv.index("--etcd") + 1] = str(program)
    manager.argv += flags
    manager.start()


def hash_files(directory: Path) -> dict[Path, bytes]:
    """Return the digest of every file below a directory; directories have an empty one."""
    digests = dict.fromkeys(directory.rglob("*"), b"")
    for path in filter(Path.is_file, digests):
        with path.open("rb") as file:
            digests[path] = hashlib.file_digest(file, "sha256").digest()
    return digests


def expect_unlock_refusal(manager: ManagerProcess, program: Path, unlock_key: str) -> str:
    """Assert that unlocking with the etcd `program` fails and changes no data; return the error."""
    manager.stop()
    before = hash_files(manager.base / "data")
    restart_with_etcd(manager, program)
    last = manager.admin_steps("/admin/unlock", {"unlock_key": unlock_key})[-1]
    assert manager.state() == "locked", last
    assert hash_files(manager.base / "data") == before
    return str(last["error"]["message"])
