"""Run the shipped units under a real systemd, to show that their sandboxing breaks nothing."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.harness.clusters.command_line import CommandLine
from tests.harness.clusters.engines import DEFAULT_ENGINE
from tests.harness.clusters.running import wait_until
from tests.harness.documentation.pages import read_section
from tests.harness.host.systemd import UserSystemd, user_systemd
from tests.harness.servers.tpm import software_tpm
from tests.processes.e2e.under_systemd import (
    MANAGER,
    UNITS,
    base,
    check_cluster_under_units,
    systemd,
    write_manager_settings,
)

__all__ = ["base", "systemd"]  # fixtures

pytestmark = pytest.mark.needs_root


def test_cluster_works_under_the_shipped_systemd_units(systemd: UserSystemd) -> None:
    check_cluster_under_units(systemd)


@pytest.mark.threat("T-95")
def test_manager_unlocks_with_a_tpm_encrypted_systemd_credential(base: Path) -> None:
    """The credential holds the unlock key, so a thief must not be able to decrypt it with another
    machine's TPM.

    `strongroom status` must show whether the credential is protected by a TPM, or only by systemd's
    host key on the disk.
    """
    page = read_section(UNITS.parents[1] / "docs" / "how-to", "managers#unlock-without-a-person")
    (settings,) = re.findall(r"^```ini\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
    (encrypt,) = re.findall(r"^# (systemd-creds .*)$", page, re.MULTILINE)
    file, sealed, key = (
        write_manager_settings(base),
        str(base / "unlock-key.cred"),
        str(base / "key"),
    )
    encrypt = encrypt.replace("/etc/strongroom/unlock-key.cred", sealed)
    encrypt = encrypt.replace("/mnt/usb/unlock.key", key)
    shell, socket = CommandLine(base / "shell"), f"{base}/sockets/admin.sock"
    host_key = {"SYSTEMD_CREDENTIAL_SECRET": str(base / "host.key")}
    with (
        software_tpm(base / "tpm") as tpm,
        user_systemd(base, host_key | {"SYSTEMD_TPM2_DEVICE": tpm}) as systemd,
    ):
        systemd.install(UNITS / MANAGER, {"/etc/strongroom/manager.toml": str(file)}, base)
        systemd.ok("systemctl", "--user", "start", MANAGER)
        shell.ok(
            "init", f"--engine={DEFAULT_ENGINE}", "--unlock-key-file", key, "--admin-socket", socket
        )
        drop_in = base / "config" / "systemd" / "user" / f"{MANAGER}.d" / "override.conf"
        drop_in.parent.mkdir()
        drop_in.write_text(settings.replace("/etc/strongroom/unlock-key.cred", sealed))
        systemd.ok("systemctl", "--user", "daemon-reload")
        try:
            for opener, source, disk in (
                ("tpm2", "tpm", "sealed"),
                ("host", "host-key", "open"),
            ):
                words = encrypt.split()
                systemd.ok(*words[:2], f"--with-key={opener}", *words[2:])
                if opener == "tpm2":
                    shutil.copy(sealed, base / "stolen")
                systemd.ok("systemctl", "--user", "restart", MANAGER)
                wait_until(
                    lambda: systemd.read_property(MANAGER, "StatusText") == "serving", "it serves"
                )
                status = json.loads(
                    shell.ok("status", "--format", "json", "--admin-socket", socket)
                )
                (manager,) = status["cluster"]["managers"]
                assert manager["unlocking"]["by"] == source
                assert manager["unlocking"]["stolen_disk"] == disk
        finally:
            systemd.run("systemctl", "--user", "stop", MANAGER)
        decrypt = ("systemd-creds", "decrypt", "--name=unlock-key", str(base / "stolen"), "-")
        assert systemd.ok(*decrypt) == Path(key).read_text()
    with software_tpm(base / "of-the-thief") as other:
        tried = subprocess.run(
            decrypt, capture_output=True, check=False,
            env=os.environ | host_key | {"SYSTEMD_TPM2_DEVICE": other},
        )  # fmt: skip
    assert tried.returncode == 1
    assert tried.stdout == b""
