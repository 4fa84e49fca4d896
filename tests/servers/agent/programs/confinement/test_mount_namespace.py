"""Tests `exec` with a read-only /run, as under systemd's `ProtectSystem=strict`."""

import subprocess
import sys

import pytest

from tests.harness.training.lab_place import REPOSITORY

AFTER_BOOT = """
import pathlib, subprocess, sys
from tests.harness.components.node import node_in_thread

subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", "/run"], check=True)
unit = ["unshare", "--mount", "sh", "-c", 'mount -o remount,bind,ro /run && exec "$@"', "sh"]
program = ["sh", "-ec", 'cat /run/secrets/* >/dev/null; test -S /run/strongroom/*.sock; id -un']
with node_in_thread(pathlib.Path(sys.argv[1])) as node:
    subprocess.run([*unit, *node.build_exec_prefix("red"), *program], check=True)
"""


@pytest.mark.needs_root
def test_first_exec_after_boot_works_with_read_only_run_directory(tmp_path):
    command = ["unshare", "--mount", sys.executable, "-c", AFTER_BOOT, tmp_path]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "red" in done.stdout.splitlines()
