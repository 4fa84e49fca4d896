"""A TPM in software, for systemd: Debian's swtpm on two ports of loopback."""

import contextlib
import ctypes
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.clusters.running import wait_until
from tests.harness.network.ports import reserve_port_range


@contextlib.contextmanager
def software_tpm(state: Path) -> Iterator[str]:
    """Run swtpm with its keys in `state`, and yield the value for SYSTEMD_TPM2_DEVICE.

    Skips the test if swtpm is not installed.
    """
    for program, package in (("swtpm", "swtpm"), ("systemd-creds", "systemd")):
        if shutil.which(program) is None:
            pytest.skip(f"no {program}: apt-get install {package}")
    try:
        ctypes.CDLL("libtss2-tcti-swtpm.so.0")
    except OSError:
        pytest.skip("no driver for swtpm: apt-get install libtss2-tcti-swtpm0")
    port = reserve_port_range()  # the driver looks for the control port right after the other
    state.mkdir(mode=0o700, exist_ok=True)
    ready = state / "pid"
    ready.unlink(missing_ok=True)
    with (state / "log").open("wb") as log:
        child = subprocess.Popen(
            [
                "swtpm", "socket", "--tpm2", "--tpmstate", f"dir={state}",
                "--server", f"type=tcp,port={port},bindaddr=127.0.0.1",
                "--ctrl", f"type=tcp,port={port + 1},bindaddr=127.0.0.1",
                "--flags", "not-need-init,startup-clear", "--pid", f"file={ready}",
            ],
            stdin=subprocess.DEVNULL, stdout=log, stderr=log,
        )  # fmt: skip
    try:
        wait_until(lambda: child.poll() is not None or ready.exists(), "the TPM is ready")
        assert child.poll() is None, (state / "log").read_text()
        yield f"swtpm:host=127.0.0.1,port={port}"
    finally:
        child.terminate()
        child.wait(30)
