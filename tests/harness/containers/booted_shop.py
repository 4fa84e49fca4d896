"""The shop of `shop.py` on a booted machine, where systemd runs Docker and the user has a clone."""

import shutil
import subprocess
from pathlib import Path

from tests.harness.containers.example import EXAMPLE, LAB, read_engine_settings
from tests.harness.containers.shop import COMPOSE, Shop
from tests.harness.host.booted import HOME, UID, BootedMachine
from tests.harness.servers.etcd_cluster import TOOLS

CLONE = Path(HOME, "strongroom")
PROJECT = Path(HOME, "shop")
TIMEOUT_S = 900
# adopt needs compose 2. The cluster keeps the engine's own, whose builds find the lab's layers.
_COMPOSE = """#!/bin/sh
case $* in *strongroom.yml*) ;; *) exec /usr/local/compose-2 "$@" ;; esac
shift
libraries=/engine/lib/$(uname -m)-linux-gnu
PYTHONHOME=/engine DOCKER_BUILDKIT=0 COMPOSE_DOCKER_CLI_BUILD=0 exec "$libraries"/ld-linux-*.so.? \\
    --library-path "$libraries" /engine/bin/python3 /engine/bin/docker-compose "$@"
"""


class BootedShop(Shop):
    """The shop, with its database's port published for a manager on the host."""

    def __init__(self, machine: BootedMachine) -> None:
        self.machine, self.database = machine, "shop"
        self.log = machine.home / "logins/log"
        plugin = machine.disk / "local/lib/docker/cli-plugins/docker-compose"
        plugin.parent.mkdir(parents=True)
        plugin.write_text(_COMPOSE)
        plugin.chmod(0o755)
        shutil.copy(TOOLS / "compose/usr/bin/docker-compose", machine.disk / "local/compose-2")
        clone = machine.home / CLONE.name
        subprocess.run(["cp", "-a", LAB, clone], check=True)
        (clone / EXAMPLE / ".env").write_text("\n".join([*read_engine_settings(), ""]))
        subprocess.run(["chown", "-hR", f"{UID}:{UID}", clone], check=True)
        machine.ok(f"sudo install -d -o {UID} /mnt/usb && mkdir {PROJECT}")
        published = '    ports: ["127.0.0.1:5432:5432"]\n  web:\n'
        self._write_project(COMPOSE.replace("  web:\n", published))

    def type(self, *commands: str, directory: Path = PROJECT) -> str:
        done = self._run(commands, directory)
        assert done.returncode == 0, f"{commands}\n{done.stdout}"
        return done.stdout

    def refused(self, command: str, directory: Path = CLONE) -> str:
        done = self._run((command,), directory)
        assert done.returncode != 0, f"{command}\n{done.stdout}"
        return done.stdout

    def _run(self, commands: tuple[str, ...], directory: Path) -> subprocess.CompletedProcess[str]:
        script = "\n".join([f"exec 2>&1; set -eo pipefail; cd {directory}", *commands])
        return subprocess.run(
            self.machine.words(script),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
